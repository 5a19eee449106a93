// The Cluster page: shards with their replicas, processes, and moves.

import { sql } from "./api.js";
import { demoCard, isDemo } from "./demo.js";
import { h } from "./dom.js";
import { bytes, count, percent, plural, rate, seconds } from "./format.js";
import { sampler } from "./metrics.js";
import { panel } from "./poll.js";
import { badge, bar, button, card, empty, heading, icon, snippet, table } from "./widgets.js";

/** @import { Row } from "./api.js" */
/** @import { Sample } from "./metrics.js" */
/** @import { Page } from "./poll.js" */
/** @import { Tone } from "./widgets.js" */

/** @type {Record<string, Tone>} */
const TONES = {
  up: "good",
  done: "good",
  down: "critical",
  failed: "critical",
  aborted: "neutral",
  planned: "neutral",
};
const ENDED_MOVES_SHOWN = 10;
/** A plan reads the size of every table on every shard. */
const PLAN_INTERVAL_MS = 30_000;

/** @param {string} name */
const state = (name) => badge(name, TONES[name] ?? "warning");

/** @param {Row} replica */
const leads = (replica) => replica.role !== "follower";

/** @param {Row} replica */
function replicaRow(replica) {
  const lag = Number(replica.lag_bytes) ? `lag ${bytes(replica.lag_bytes)}` : "no lag";
  const title = `${replica.address || "In this process"}, term ${replica.term ?? "unknown"}${replica.votes ? ", voter" : ""}`;
  const remark =
    leads(replica) || replica.lag_bytes == null
      ? ""
      : replica.lag_seconds >= 1
        ? `${lag}, ${seconds(replica.lag_seconds)}`
        : lag;
  return h(
    "li",
    {
      class: `replica ${leads(replica) ? "leader" : ""} ${replica.state}`,
      "data-key": replica.node_id,
      title,
    },
    icon(leads(replica) ? "leader" : "follower"),
    h("b", {}, `Node ${replica.node_name ?? replica.node_id}`),
    h("span", {}, replica.role),
    replica.state === "up" ? h("small", {}, remark) : state(replica.state),
  );
}

/** @param {Row[]} shards @param {Row[]} replicas @param {Sample | null} now */
function shardCards(shards, replicas, now) {
  const figures = (/** @type {Row} */ shard) => {
    const labels = { shard: String(shard.shard_id) };
    const perSecond = (/** @type {string} */ name) =>
      now?.select(name, labels).length ? now.rate(name, labels) : null;
    return [
      { label: "Size", value: shard.bytes, format: bytes },
      { label: "Reads/s", value: perSecond("cortexdb_shard_reads_total"), format: rate },
      {
        label: "Rows written/s",
        value: perSecond("cortexdb_shard_rows_written_total"),
        format: rate,
      },
    ];
  };
  const all = shards.map(figures);
  const share = (/** @type {number} */ n, /** @type {unknown} */ value) =>
    Number(value) / Math.max(...all.map((it) => Number(it[n].value)));
  return h(
    "div",
    "shards",
    shards.map((shard, index) => {
      const own = replicas.filter((it) => it.shard_id === shard.shard_id);
      const free = now?.value("cortexdb_shard_disk_free_bytes", { shard: String(shard.shard_id) });
      const isDegraded = shard.state === "up" && own.some((it) => it.state === "down");
      return h(
        "section",
        {
          class: `card shard ${shard.state}`,
          "data-key": shard.shard_id,
          "aria-label": `Shard ${shard.shard_id}`,
        },
        h(
          "header",
          {},
          h("h2", {}, `Shard ${shard.shard_id}`),
          h("small", {}, shard.term && `term ${shard.term}`),
          state(isDegraded ? "degraded" : shard.state),
        ),
        h("ul", {}, own.map(replicaRow)),
        h(
          "div",
          "figures",
          all[index].flatMap(({ label, value, format }, n) => [
            h("span", {}, label),
            bar(share(n, value)),
            h("b", {}, format(value)),
          ]),
        ),
        h(
          "footer",
          {},
          shard.rows == null
            ? "The shard does not respond."
            : [
                plural(shard.rows, "row"),
                ` in ${plural(shard.tables, "table")}`,
                free != null && ` · ${bytes(free)} free`,
              ],
        ),
      );
    }),
  );
}

/** @param {Row[]} nodes @param {Row[]} replicas */
function processTable(nodes, replicas) {
  const held = (/** @type {Row} */ node) =>
    replicas.filter((it) =>
      node.name
        ? it.node_name === node.name
        : node.role !== "gateway" &&
          it.node_id === node.node_id &&
          (it.shard_id === 0) === (node.role === "meta process"),
    );
  const chip = (/** @type {Row} */ it) =>
    h(
      "span",
      { class: `replica ${leads(it) ? "leader" : ""} ${it.state}`, title: it.role },
      leads(it) && icon("leader"),
      it.shard_id ? `Shard ${it.shard_id}` : "Meta shard",
      h("span", "unseen", it.role),
    );
  return table(
    [
      [
        "Process",
        (it) => h("b", {}, `${it.role === "gateway" ? "Gateway" : "Node"} ${it.name ?? it.node_id}`),
        "nowrap",
      ],
      ["Type", (it) => (it.zone ? `${it.role} in ${it.zone}` : it.role), "nowrap"],
      [
        "Address",
        (it) => (it.address ? h("code", {}, it.address) : h("span", "muted", "in this process")),
        "nowrap",
      ],
      ["State", (it) => state(it.state)],
      ["Replicas", (it) => h("div", "chips", held(it).map(chip))],
    ],
    nodes,
    (it) => `${it.role} ${it.node_id}`,
  );
}

/** @param {Row} move */
function progress(move) {
  const isCopied = ["following", "cutover", "cleaning", "done"].includes(move.phase);
  const share = isCopied ? 1 : Math.min(1, Number(move.bytes) / Number(move.bytes_total) || 0);
  const details = [
    `${percent(share)} copied`,
    move.bytes != null && bytes(move.bytes),
    !move.ended_at && Number(move.lag_bytes) > 0 && `lag ${bytes(move.lag_bytes)}`,
    move.remaining_seconds > 0 && `${seconds(move.remaining_seconds)} left`,
  ];
  return [
    bar(share),
    h("small", {}, details.filter(Boolean).join(" · ")),
    move.error && h("p", "critical", move.error),
    move.phase === "failed" && snippet(`SELECT cortex.retry(${Number(move.move)});`),
  ];
}

async function renderMoves() {
  const all = await sql("SELECT * FROM cortex.rebalance_status()");
  const hasEnded = (/** @type {Row} */ move) => ["done", "aborted"].includes(move.phase);
  all.sort((a, b) => a.move - b.move);
  const moves = [
    ...all.filter((it) => !hasEnded(it)),
    ...all.filter(hasEnded).slice(-ENDED_MOVES_SHOWN).reverse(),
  ];
  if (!moves.length) return empty("No rows have moved between shards.");
  return table(
    [
      ["Move", (it) => it.move ?? "–"],
      ["Subject", (it) => h("span", { title: it.reason }, it.subject)],
      ["Shards", (it) => [...new Set([it.from_shard, it.to_shard])].join(" → "), "nowrap"],
      ["Phase", (it) => state(it.phase)],
      ["Rows", (it) => count(it.rows), "number"],
      ["Progress", progress, "progress"],
    ],
    moves,
    (it) => it.move ?? it.subject,
  );
}

async function renderPlan() {
  const steps = await sql("SELECT * FROM cortex.rebalance_plan()");
  if (!steps.length) return empty("The cluster is balanced.");
  /** @type {Parameters<typeof table>[0]} */
  const columns = Object.keys(steps[0]).map((name) => {
    const title = name[0].toUpperCase() + name.slice(1).replaceAll("_", " ");
    return name.endsWith("bytes")
      ? [title, (it) => bytes(it[name]), "number"]
      : [title, (it) => String(it[name] ?? "–")];
  });
  return [
    table(columns, steps, (it) => steps.indexOf(it)),
    snippet("SELECT cortex.rebalance_start();"),
  ];
}

/** @returns {Page} */
export function clusterPage() {
  const sample = sampler();
  const map = panel(async () => {
    const [shards, replicas, nodes, now] = await Promise.all([
      sql("SELECT shard_id, state, tables, rows, bytes, term FROM cortex.shards ORDER BY shard_id"),
      sql("SELECT * FROM cortex.replicas ORDER BY shard_id, node_name, node_id"),
      sql(
        `SELECT * FROM cortex.nodes WHERE name IS NULL OR role = 'node'
         ORDER BY role = 'gateway', name, node_id`,
      ),
      // The map is useful without the load.
      sample().catch(() => null),
    ]);
    return [shardCards(shards, replicas, now), card("Processes", processTable(nodes, replicas))];
  });
  const moves = panel(renderMoves);
  const plan = panel(renderPlan, PLAN_INTERVAL_MS);
  const panels = [map, moves, plan];
  isDemo().then((yes) => {
    if (!yes) return;
    const demo = demoCard();
    panels.push(demo.status);
    map.element.before(demo.element);
  });
  return {
    element: h(
      "div",
      "stack",
      heading("Cluster", "Shards, their replicas, and the processes that hold them."),
      map.element,
      card("Rebalancing plan", plan.element, button("Refresh", plan.refresh, { class: "small" })),
      card("Moves", moves.element),
    ),
    panels,
  };
}
