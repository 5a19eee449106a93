// The Tables page: the size of each table, its skew over the shards, and the dropped tables.

import { quote, sql } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, plural, seconds } from "./format.js";
import { panel } from "./poll.js";
import { badge, bar, button, card, empty, field, heading, openInEditor, table } from "./widgets.js";

/** @import { Row } from "./api.js" */
/** @import { Page } from "./poll.js" */

const SHOWN = 100;
/** Each update asks the shards for the size of every table. */
const INTERVAL_MS = 15_000;
/** A table is marked if its largest part exceeds the mean by this factor. */
const SKEW_HIGH = 1.5;
/** A few rows are always uneven. */
const SKEW_BYTES_MIN = 1 << 16;

// A sum without an unreachable shard would look like lost rows, so it is NULL.
const TABLES = `
  SELECT table_oid, schema_name, table_name, placement,
    CASE WHEN count(bytes) = count(*) THEN sum(bytes) END AS size,
    CASE WHEN placement = 'reference' THEN max(rows)
         WHEN count(rows) = count(*) THEN sum(rows) END AS total_rows,
    CASE WHEN placement IN ('hash', 'range') AND count(bytes) = count(*)
         THEN max(bytes) / nullif(avg(bytes), 0) END AS skew,
    json_agg(json_build_object('shard', shard_id, 'bytes', bytes, 'rows', rows)
             ORDER BY shard_id)::text AS parts
  FROM cortex.placements WHERE strpos(lower(schema_name || '.' || table_name), lower($1)) > 0
  GROUP BY 1, 2, 3, 4`;

/** @param {Row} row */
const nameOf = (row) => [h("span", "muted", `${row.schema_name}.`), h("b", {}, row.table_name)];

/** @param {Row} row */
function skew(row) {
  if (row.skew === null) return "–";
  const isHigh = row.skew > SKEW_HIGH && row.size >= SKEW_BYTES_MIN;
  return badge(`${Number(row.skew).toFixed(2)}×`, isHigh ? "warning" : "neutral");
}

/** @param {Row} row */
function shardSizes(row) {
  /** @type {Row[]} */
  const parts = JSON.parse(row.parts);
  const largest = Math.max(...parts.map((it) => it.bytes));
  const part = (/** @type {Row} */ it) =>
    h(
      "div",
      { title: `Shard ${it.shard}: ${plural(it.rows, "row")}` },
      bar(it.bytes / largest),
      h("small", {}, `${it.shard}: ${it.bytes === null ? "no answer" : bytes(it.bytes)}`),
    );
  return h("div", "shard-sizes", parts.map(part));
}

/** @param {Row} row */
function restoreButton(row) {
  const name = quote(row.schema_name, row.table_name).replaceAll("'", "''");
  const statement = `SELECT cortex.undrop('${name}', id => ${Number(row.id)});`;
  return button("Restore in editor", () => openInEditor(statement), { class: "small" });
}

/** @param {string} filter */
async function renderDropped(filter) {
  const rows = await sql(
    `SELECT *, date_part('epoch', now() - dropped_at) AS age,
       date_part('epoch', expires_at - now()) AS remaining
     FROM cortex.dropped_tables WHERE strpos(lower(schema_name || '.' || table_name), lower($1)) > 0
     ORDER BY dropped_at DESC LIMIT ${SHOWN}`,
    [filter],
  );
  if (!rows.length) return empty("No dropped or truncated table is retained.");
  const time = (/** @type {number} */ value) => seconds(Math.max(1, Math.round(value)));
  return table(
    [
      ["Table", nameOf],
      ["Operation", (it) => `${it.operation}, ${time(it.age)} ago`, "nowrap"],
      ["Rows", (it) => count(it.rows), "number"],
      ["Size", (it) => bytes(it.bytes), "number"],
      ["Expires in", (it) => time(it.remaining), "number"],
      ["Action", restoreButton],
    ],
    rows,
    (it) => it.id,
  );
}

/** @returns {Page} */
export function tablesPage() {
  const onchange = () => {
    list.refresh();
    dropped.refresh();
  };
  const order = h("select", { onchange }, h("option", {}, "Size"), h("option", {}, "Skew"));
  const filter = h("input", { type: "search", placeholder: "Part of a name", onchange });
  const dropped = panel(() => renderDropped(filter.value), INTERVAL_MS);
  const list = panel(async () => {
    const query = `${TABLES} ORDER BY ${order.value} DESC NULLS LAST, 2, 3 LIMIT ${SHOWN}`;
    const rows = await sql(query, [filter.value]);
    if (!rows.length) return empty(filter.value ? "No table matches the filter." : "No tables.");
    return table(
      [
        ["Table", nameOf],
        ["Placement", (it) => it.placement],
        ["Rows", (it) => count(it.total_rows), "number"],
        ["Size", (it) => bytes(it.size), "number"],
        ["Skew", skew, "number"],
        ["Size per shard", shardSizes, "progress"],
      ],
      rows,
      (it) => it.table_oid,
    );
  }, INTERVAL_MS);
  return {
    element: h(
      "div",
      "stack",
      heading("Tables", `Up to ${SHOWN} tables. Skew is the largest part divided by the mean.`),
      card("Sizes", list.element, field("Filter", filter), field("Sort by", order)),
      card("Dropped tables", dropped.element),
    ),
    panels: [list, dropped],
    show: onchange,
  };
}
