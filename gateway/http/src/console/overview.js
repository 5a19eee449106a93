// The Overview page: current problems, throughput and latency.

import { sql } from "./api.js";
import { chart } from "./chart.js";
import { isDemo } from "./demo.js";
import { h, replace } from "./dom.js";
import { bytes, count, plural, rate, seconds } from "./format.js";
import { sampler } from "./metrics.js";
import { panel } from "./poll.js";
import { badge, card, empty, field, heading, icon, note, snippet, stat } from "./widgets.js";

/** @import { Page } from "./poll.js" */

const SEVERITIES = ["critical", "warning", "info"];
/** The periods of the charts, in hours. */
const PERIODS = { Live: 0, "Last hour": 1, "Last 6 hours": 6 };
const HISTORY_INTERVAL_MS = 15_000;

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

  const period = h(
    "select",
    { onchange: () => history.refresh() },
    Object.entries(PERIODS).map(([title, value]) => h("option", { value }, title)),
  );
  const history = panel(async () => {
    const hours = Number(period.value);
    const samples = hours
      ? await sql(
          `SELECT date_part('epoch', sampled_at) * 1000 AS time, * FROM cortex.load_history
           WHERE sampled_at > now() - $1::int * interval '1 hour' ORDER BY sampled_at`,
          [hours],
        )
      : null;
    if (hours !== Number(period.value)) return null;
    const points = (/** @type {string[]} */ ...columns) =>
      samples?.map((row) => ({
        time: row.time,
        values: columns.map((it) => (row[it] === null ? null : Number(row[it]))),
      })) ?? null;
    throughput.show(points("statements", "errors"));
    latency.show(points("median_seconds", "p99_seconds"));
    rows.show(points("rows_read", "rows_written"));
    sessions.show(points("sessions", "active_sessions"));
    return samples?.length === 0 && empty("The gateway has just started, and has no history yet.");
  }, HISTORY_INTERVAL_MS);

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
      h("div", "actions", field("Period", period), history.element),
      charts,
    ),
    panels: [problems, figures, history],
  };
}
