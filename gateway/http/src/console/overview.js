// The Overview page: current problems, throughput and latency.

import { sql } from "./api.js";
import { chart } from "./chart.js";
import { isDemo } from "./demo.js";
import { h, replace } from "./dom.js";
import { bytes, count, plural, rate, seconds } from "./format.js";
import { sampler } from "./metrics.js";
import { panel } from "./poll.js";
import { badge, card, heading, icon, note, snippet, stat } from "./widgets.js";

/** @import { Page } from "./poll.js" */

const SEVERITIES = ["critical", "warning", "info"];

async function renderProblems() {
  const rows = await sql("SELECT severity, kind, subject, message, hint, fix FROM cortex.problems");
  if (!rows.length) return note("good", "No problems found.");
  rows.sort((a, b) => SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity));
  return h(
    "ul",
    "problems",
    rows.map((it) =>
      h(
        "li",
        { "data-key": `${it.kind} ${it.subject}` },
        note(
          SEVERITIES.includes(it.severity) ? it.severity : "info",
          [
            it.message,
            " ",
            badge(it.severity, it.severity),
            " ",
            it.subject && !it.message.includes(it.subject) && badge(it.subject),
          ],
          it.hint && h("p", {}, it.hint),
          it.fix && snippet(it.fix),
        ),
      ),
    ),
  );
}

/** @returns {Page} */
export function overviewPage() {
  const sample = sampler();
  const throughput = chart(["Statements", "Errors"], rate);
  const latency = chart(["Median", "99th percentile"], seconds);
  const rows = chart(["Read", "Written"], rate);
  const sessions = chart(["Open", "Active"], rate);
  const charts = h(
    "div",
    "columns",
    card("Statements per second", throughput.element),
    card("Statement latency", latency.element),
    card("Rows per second", rows.element),
    card("Sessions", sessions.element),
  );

  const problems = panel(renderProblems);
  const figures = panel(async () => {
    const now = await sample();
    const [statements, errors] = [
      now.rate("cortexdb_statements_total"),
      now.rate("cortexdb_statement_errors_total"),
    ];
    const open = now.value("cortexdb_sessions");
    const started = now.value("process_start_time_seconds");
    throughput.add(now.time, [statements, errors]);
    latency.add(now.time, [now.latency(0.5), now.latency(0.99)]);
    rows.add(now.time, [
      now.rate("cortexdb_shard_rows_read_total"),
      now.rate("cortexdb_shard_rows_written_total"),
    ]);
    sessions.add(now.time, [open, now.value("cortexdb_sessions", { state: "active" }) ?? 0]);
    charts.hidden = false;
    return h(
      "div",
      "stats",
      stat("Statements per second", rate(statements), `${rate(errors)} errors per second`),
      stat(
        "Latency, 99th percentile",
        seconds(now.latency(0.99)),
        `median ${seconds(now.latency(0.5))}`,
      ),
      stat("Sessions", count(open), `limit ${count(now.value("cortexdb_connections_max"))}`),
      stat(
        "Stored data",
        bytes(now.value("cortexdb_shard_stored_bytes")),
        `on ${plural(now.select("cortexdb_shard_stored_bytes").length, "shard")}`,
      ),
      stat(
        "Gateway memory",
        bytes(now.value("process_resident_memory_bytes")),
        started && `up for ${seconds(Math.max(1, Math.round(now.time / 1000 - started)))}`,
      ),
    );
  });
  charts.hidden = true;

  const demo = h("span");
  isDemo().then((yes) =>
    replace(
      demo,
      yes && h("a", { class: "button primary", href: "#cluster" }, icon("bolt"), "Try a failover"),
    ),
  );
  return {
    element: h(
      "div",
      "stack",
      heading("Overview", "Problems in the cluster, and the load on this gateway.", demo),
      figures.element,
      h("section", { "aria-label": "Problems" }, problems.element),
      charts,
    ),
    panels: [problems, figures],
  };
}
