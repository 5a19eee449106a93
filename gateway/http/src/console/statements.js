// The Statements page: the slowest statements from pg_stat_statements.

import { MARK, sql } from "./api.js";
import { h } from "./dom.js";
import { count, millis, rate } from "./format.js";
import { panel } from "./poll.js";
import {
  bar,
  button,
  card,
  code,
  confirm,
  empty,
  field,
  heading,
  openInEditor,
  table,
  toast,
  visibilityNote,
} from "./widgets.js";

/** @import { Row } from "./api.js" */
/** @import { Page } from "./poll.js" */

const SHOWN = 50;

/** The heading and the format of each column by which the list can be sorted. */
const COLUMNS = {
  total_exec_time: { title: "Total time", format: millis },
  calls: { title: "Calls", format: count },
  mean_exec_time: { title: "Mean", format: millis },
  p99_exec_time: { title: "99th percentile", format: millis },
  max_exec_time: { title: "Maximum", format: millis },
  rows: { title: "Rows", format: count },
  mean_shards: { title: "Mean shards", format: rate },
  errors: { title: "Errors", format: count },
};

/** @returns {Page} */
export function statementsPage() {
  const order = h(
    "select",
    { onchange: () => list.refresh() },
    Object.entries(COLUMNS).map(([value, { title }]) => h("option", { value }, title)),
  );
  const filter = h("input", {
    type: "search",
    placeholder: "Part of a statement",
    onchange: () => list.refresh(),
  });

  const list = panel(async () => {
    const sorted = Object.keys(COLUMNS)[order.selectedIndex];
    const rows = await sql(
      `SELECT userid, dbid, queryid, query, ${Object.keys(COLUMNS).join(", ")} FROM pg_stat_statements
       WHERE queryid IS NOT NULL AND strpos(query, $1) <> 1 AND strpos(lower(query), lower($2)) > 0
       ORDER BY ${sorted} DESC NULLS LAST, queryid LIMIT ${SHOWN}`,
      [MARK, filter.value],
    );
    if (!rows.length)
      return empty(
        filter.value ? "No statement matches the filter." : "No statements have been recorded.",
      );
    const text = (/** @type {Row} */ row) =>
      button(
        code(row.query),
        () => getSelection()?.isCollapsed === false || openInEditor(row.query),
        { class: "text", title: "Open in editor" },
      );
    /** @type {Parameters<typeof table>[0]} */
    const figures = Object.entries(COLUMNS).map(([name, { title, format }]) => [
      title,
      (row) => [format(row[name]), name === sorted && bar(row[name] / rows[0][name])],
      name === sorted ? "number sorted" : "number",
    ]);
    return table(
      [["Statement", text, "statement"], ...figures],
      rows,
      (it) => `${it.userid} ${it.dbid} ${it.queryid}`,
    );
  });

  const reset = () =>
    confirm(
      "Reset the statistics?",
      h("p", {}, "This deletes the statement statistics of all roles on this gateway."),
      "Reset",
      () =>
        sql("SELECT pg_stat_statements_reset()").then(list.refresh, (error) =>
          toast(error.message),
        ),
    );
  return {
    element: h(
      "div",
      "stack",
      heading(
        "Statements",
        `The ${SHOWN} slowest statements on this gateway, since its start or the last reset.`,
        button("Reset statistics", reset),
      ),
      visibilityNote(),
      card("Slowest statements", list.element, field("Filter", filter), field("Sort by", order)),
    ),
    panels: [list],
  };
}
