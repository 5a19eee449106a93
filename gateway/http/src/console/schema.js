// Reads the tables and their columns, and shows them beside the editor.

import { quote, sql } from "./api.js";
import { h, patch, replace } from "./dom.js";
import { badge, button, empty, openInEditor, unavailable } from "./widgets.js";

/** @import { Row } from "./api.js" */
/**
 * @typedef {{oid: string, schema: string, name: string, placement: string, columns: Row[]}} Relation
 */

const SHOWN = 200;

/** Returns the tables and views outside the system schemas. */
export async function relations() {
  const rows = await sql(`
    SELECT c.oid::text AS oid, n.nspname, c.relname, t.placement, t.shard_key, a.attname AS name,
      quote_ident(a.attname) AS quoted, format_type(a.atttypid, a.atttypmod) AS type,
      c.relkind = 'v' AS is_view
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
      JOIN pg_attribute a ON a.attrelid = c.oid LEFT JOIN cortex.tables t ON t.table_oid = c.oid
    WHERE c.relkind IN ('r', 'p', 'v', 'm') AND a.attnum > 0 AND NOT a.attisdropped
      AND n.nspname NOT IN ('pg_catalog', 'information_schema')
    ORDER BY n.nspname = 'cortex', n.nspname, c.relname, a.attnum`);
  /** @type {Map<string, Relation>} */
  const found = new Map();
  for (const row of rows) {
    const placement = row.placement ?? (row.is_view ? "view" : "");
    if (!found.has(row.oid))
      found.set(row.oid, {
        oid: row.oid,
        schema: row.nspname,
        name: row.relname,
        placement,
        columns: [],
      });
    found.get(row.oid)?.columns.push(row);
  }
  return [...found.values()];
}

/** @param {(text: string) => void} insert Inserts text at the editor's cursor. */
export function schemaBrowser(insert) {
  /** @type {Relation[]} */
  let all = [];
  const expanded = new Set();
  const list = h("div", "list", empty("Loading…"));
  const filter = h("input", {
    type: "search",
    placeholder: "Filter tables",
    "aria-label": "Filter tables",
    oninput: draw,
  });

  /** @param {Relation} it */
  function entry(it) {
    const isOpen = expanded.has(it.oid);
    const toggle = () => {
      if (!expanded.delete(it.oid)) expanded.add(it.oid);
      draw();
    };
    const column = (/** @type {Row} */ { name, quoted, type, shard_key }) =>
      button(
        [
          h("span", {}, name),
          shard_key?.includes(name) && badge("shard key", "info"),
          h("small", {}, type),
        ],
        () => insert(quoted),
        { class: "plain", title: `Insert ${name} (${type})` },
      );
    return h(
      "div",
      { "data-key": it.oid },
      button([h("span", {}, it.name), h("small", {}, it.placement)], toggle, {
        class: "plain relation",
        "aria-expanded": String(isOpen),
        title: it.name,
      }),
      isOpen &&
        h(
          "div",
          "attributes",
          it.columns.map(column),
          button(
            "Select rows",
            () => openInEditor(`SELECT * FROM ${quote(it.schema, it.name)} LIMIT 100;`),
            { class: "small" },
          ),
        ),
    );
  }

  function draw() {
    const matches = all.filter((it) =>
      `${it.schema}.${it.name}`.toLowerCase().includes(filter.value.toLowerCase()),
    );
    patch(
      list,
      matches
        .slice(0, SHOWN)
        .map((it, n) => [
          it.schema !== matches[n - 1]?.schema && h("h3", {}, it.schema),
          entry(it),
        ]),
      !matches.length && empty("No tables found."),
      matches.length > SHOWN && empty(`Only the first ${SHOWN} tables are shown. Use the filter.`),
    );
  }

  async function refresh() {
    try {
      all = await relations();
      draw();
    } catch (error) {
      replace(list, unavailable(error));
    }
  }
  return { element: h("div", "browser", filter, list), refresh };
}
