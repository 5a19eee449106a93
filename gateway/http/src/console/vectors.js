// The Vectors page: compares approximate with exact search, and measures recall.

import { isAbort, quote, sql } from "./api.js";
import { h, replace } from "./dom.js";
import { count, millis, percent } from "./format.js";
import { cell } from "./grid.js";
import { relations } from "./schema.js";
import {
  badge,
  bar,
  button,
  card,
  empty,
  failure,
  field,
  heading,
  note,
  snippet,
  table,
  unavailable,
} from "./widgets.js";

/** @import { Row } from "./api.js" */
/** @import { Child } from "./dom.js" */
/** @import { Page } from "./poll.js" */
/**
 * @typedef {{label: string, table: string, name: string, type: string, shown: Row[], indexes: Row[]}} Target
 */

const VECTOR_TYPE = /^(?:public\.)?(vector|halfvec|sparsevec)(?:\(\d+\))?$/;
const DISTANCES = [
  { title: "Cosine", operator: "<=>", suffix: "cosine" },
  { title: "Euclidean", operator: "<->", suffix: "l2" },
  { title: "Inner product", operator: "<#>", suffix: "ip" },
  { title: "Taxicab", operator: "<+>", suffix: "l1" },
];
const ROWS_SHOWN = 20;
const COLUMNS_SHOWN = 4;
const RECALL_SAMPLE = 50;

/** Returns all vector columns of tables. @returns {Promise<Target[]>} */
async function targets() {
  const [tables, indexes] = await Promise.all([
    relations(),
    sql(
      "SELECT table_oid::text AS oid, index_name, keys, state FROM cortex.indexes WHERE method <> 'btree'",
    ),
  ]);
  return tables
    .filter((it) => it.placement !== "view")
    .flatMap(({ oid, schema, name, columns }) =>
      columns
        .filter((it) => VECTOR_TYPE.test(it.type))
        .map((column) => ({
          label: `${schema}.${name}.${column.name}`,
          table: quote(schema, name),
          name: column.name,
          type: column.type.match(VECTOR_TYPE)[1],
          shown: columns.filter((it) => !VECTOR_TYPE.test(it.type)).slice(0, COLUMNS_SHOWN),
          indexes: indexes.filter(
            (it) =>
              it.oid === oid &&
              [" ", ")"].some((end) => it.keys.startsWith(`(${column.quoted}${end}`)),
          ),
        })),
    );
}

/**
 * Returns the index for a distance. The default is Euclidean.
 * @param {Target} target @param {string} suffix
 */
const indexFor = (target, suffix) =>
  target.indexes.find((it) => (it.keys.match(/_([a-z\d]+)_ops\)$/)?.[1] ?? "l2") === suffix);

/** Returns the output columns that describe a row, as text. @param {Target} target */
const labels = (target) =>
  target.shown.map((it, n) => `left(${quote(it.name)}::text, 300) AS c${n}, `).join("");

/** @param {Target} target @returns {Parameters<typeof table>[0]} */
const labelColumns = (target) =>
  target.shown.map((it, n) => [it.name, (row) => cell(row[`c${n}`], "text"), "clipped"]);

/** Creates an element that shows the result of its latest task, and cancels the previous task. */
function slot() {
  const element = h("div", "stack");
  let controller = new AbortController();
  /** @param {(signal: AbortSignal) => Promise<Child> | Child} task */
  async function show(task) {
    controller.abort();
    controller = new AbortController();
    const { signal } = controller;
    element.classList.add("stale");
    const content = await Promise.resolve(task(signal)).catch(
      (error) => isAbort(error) || failure(error),
    );
    if (signal.aborted || content === true) return;
    replace(element, content);
    element.classList.remove("stale");
  }
  return { element, show };
}

/** @returns {Page} */
export function vectorsPage() {
  /** @type {Target[]} */
  let all = [];
  /** The row whose neighbors are shown. @type {Row | undefined} */
  let origin;
  const [rows, neighbors, recall] = [slot(), slot(), slot()];
  const column = h("select", { onchange: choose });
  const distance = h(
    "select",
    { onchange: search },
    DISTANCES.map((it) => h("option", {}, it.title)),
  );
  const k = h("input", {
    type: "number",
    min: 1,
    max: 100,
    value: 10,
    required: true,
    onchange: search,
  });
  const ef = h("input", {
    type: "number",
    min: 1,
    max: 1000,
    value: 40,
    required: true,
    onchange: search,
  });
  const force = h("input", { type: "checkbox", checked: true, onchange: search });
  const filter = h("input", {
    type: "search",
    placeholder: "Filter rows",
    "aria-label": "Filter rows",
    onchange: list,
  });

  const target = () => all[column.selectedIndex];
  const isValid = () => k.reportValidity() && ef.reportValidity();
  /** @returns {Record<string, string>} */
  const settings = (effort = ef.value) => ({
    "hnsw.ef_search": effort,
    ...(force.checked && { "cortex.vector_exact_below": "0" }),
  });

  function choose() {
    distance.selectedIndex = Math.max(
      0,
      DISTANCES.findIndex((it) => indexFor(target(), it.suffix)),
    );
    origin = undefined;
    filter.value = "";
    neighbors.show(() => h("div", "card", empty("Choose a row to see its nearest neighbors.")));
    recall.show(() =>
      empty(
        `Recall is the share of the exact results that the index finds. It is measured for ${RECALL_SAMPLE} random rows.`,
      ),
    );
    list();
  }

  function list() {
    const it = target();
    const text = `concat_ws(' ', ${[...it.shown.map(({ name }) => `${quote(name)}::text`), "''"].join(", ")})`;
    rows.show(async (signal) => {
      const found = await sql(
        `SELECT ${labels(it)}${quote(it.name)}::text AS vector FROM ${it.table} WHERE ${quote(it.name)} IS NOT NULL
         ${filter.value && `AND strpos(lower(${text}), lower($1)) > 0`} LIMIT ${ROWS_SHOWN}`,
        filter.value ? [filter.value] : [],
        { signal },
      );
      if (!found.length) return empty("No rows with a vector were found.");
      const pick = (/** @type {Row} */ row) =>
        button(
          "Find similar",
          () => {
            origin = row;
            search();
            neighbors.element.scrollIntoView({ block: "nearest" });
          },
          { class: "small" },
        );
      const vector = (/** @type {Row} */ row) =>
        h("code", {}, cell(it.type === "sparsevec" ? row.vector : JSON.parse(row.vector), it.type));
      return table(
        [
          [h("span", "unseen", "Actions"), pick, "buttons"],
          ...labelColumns(it),
          [it.name, vector, "clipped"],
        ],
        found,
        () => null,
      );
    });
  }

  function search() {
    const [it, from, { operator, suffix }] = [target(), origin, DISTANCES[distance.selectedIndex]];
    if (!from || !isValid()) return;
    const measure = `${quote(it.name)} ${operator} $1::${it.type}`;
    const query = `SELECT ${labels(it)}${measure} AS distance FROM ${it.table} ORDER BY ${measure} LIMIT ${k.valueAsNumber}`;
    neighbors.show(async (signal) => {
      const [approximate, exact] = await Promise.all(
        [settings(), { enable_indexscan: "off" }].map((settings) =>
          sql(query, [from.vector], { settings, signal }),
        ),
      );
      const identity = (/** @type {Row} */ row) =>
        JSON.stringify(it.shown.length ? { ...row, distance: 0 } : row);
      /** @param {Row} row @param {Row[]} others */
      const isIn = (row, others) => others.some((other) => identity(other) === identity(row));
      /** @param {string} title @param {Row[]} own @param {Row[]} other @param {string} remark */
      const side = (title, own, other, remark) =>
        card(
          title,
          table(
            [
              ["#", (row) => own.indexOf(row) + 1, "muted"],
              ...labelColumns(it),
              [
                "Distance",
                (row) => [
                  !isIn(row, other) && badge(remark, "warning"),
                  " ",
                  row.distance?.toFixed?.(4) ?? cell(row.distance, "text"),
                ],
                "number",
              ],
            ],
            own,
            () => null,
          ),
        );
      const hits = exact.filter((row) => isIn(row, approximate)).length;
      const index = indexFor(it, suffix);
      const subject = h(
        "p",
        {},
        `Neighbors of: ${it.shown.map((_, n) => from[`c${n}`] ?? "NULL").join(", ") || "the chosen row"}`,
      );
      return [
        h(
          "div",
          { role: "status" },
          index?.state === "ready"
            ? note(
                hits === exact.length ? "good" : "warning",
                `The index ${index.index_name} found ${hits} of the ${exact.length} nearest rows.`,
                subject,
              )
            : note(
                "info",
                `${index ? "The index is still being built" : "No index supports this distance"}, so both searches are exact.`,
                subject,
                !index &&
                  snippet(
                    `CREATE INDEX ON ${it.table} USING hnsw (${quote(it.name)} ${it.type}_${suffix}_ops);`,
                  ),
              ),
        ),
        h(
          "div",
          "columns",
          side("Approximate search", approximate, exact, "extra"),
          side("Exact search", exact, approximate, "missed"),
        ),
      ];
    });
  }

  function measureRecall() {
    const it = target();
    if (!isValid()) return;
    replace(recall.element, empty("Measuring…"));
    recall.show(async (signal) => {
      const measured = [];
      for (const effort of [...new Set([10, 40, 160, ef.valueAsNumber])].sort((a, b) => a - b)) {
        const found = await sql(
          `SELECT * FROM measure_recall($1, $2, k => ${k.valueAsNumber}, sample => ${RECALL_SAMPLE})`,
          [it.table, it.name],
          { settings: settings(String(effort)), signal },
        );
        measured.push(...found.map((row) => ({ ...row, effort })));
      }
      return table(
        [
          ["Index", (row) => row.index_name],
          ["hnsw.ef_search", (row) => count(row.effort), "number"],
          [
            `Recall of the ${k.value} nearest rows`,
            (row) => [h("b", {}, percent(row.recall)), bar(row.recall)],
            "progress",
          ],
          ["Mean index search", (row) => millis(row.index_ms), "number"],
          ["Mean exact search", (row) => millis(row.exact_ms), "number"],
        ],
        measured,
        () => null,
      );
    });
  }

  const message = h("div", {}, empty("Loading…"));
  const workspace = h(
    "div",
    { class: "stack", hidden: true },
    h(
      "div",
      "card controls",
      field("Column", column),
      field("Distance", distance),
      field("Neighbors", k),
      field("hnsw.ef_search", ef),
      h(
        "label",
        { class: "check", title: "Sets cortex.vector_exact_below to 0" },
        force,
        "Use the index on small shards too",
      ),
    ),
    card("Rows", h("div", "picker", rows.element), filter),
    neighbors.element,
    card(
      "Recall",
      recall.element,
      button("Measure recall", measureRecall, { class: "primary small" }),
    ),
  );

  async function show() {
    try {
      const [found, chosen] = [await targets(), target()?.label];
      replace(
        message,
        !found.length &&
          note(
            "info",
            "This database has no vector column.",
            h("p", {}, "Create a table with a vector column:"),
            snippet("CREATE TABLE items (id bigint PRIMARY KEY, name text, embedding vector(3));"),
          ),
      );
      workspace.hidden = !found.length;
      if (!found.length) return;
      if (JSON.stringify(found) === JSON.stringify(all)) return list();
      all = found;
      replace(
        column,
        all.map((it) => h("option", { selected: it.label === chosen }, it.label)),
      );
      choose();
    } catch (error) {
      replace(message, unavailable(error));
    }
  }

  return {
    element: h(
      "div",
      "stack",
      heading("Vectors", "Find similar rows, and compare the index with an exact search."),
      message,
      workspace,
    ),
    show,
  };
}
