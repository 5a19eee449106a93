// The grid of a query result. Arrow keys move between cells, and Enter shows a whole value.

import { h } from "./dom.js";
import { count } from "./format.js";
import { button, copy, dialog } from "./widgets.js";

/** @import { Column } from "./api.js" */

const TEXT_SHOWN = 200;
const DIMENSIONS_SHOWN = 3;
export const NUMBER_TYPE = /^(int[248]|float[48]|numeric|oid)$/;

/** @param {unknown} value @param {string} type */
export const toText = (value, type, indent = 0) =>
  typeof value === "string" && !type.startsWith("json")
    ? value
    : JSON.stringify(value, null, type.startsWith("json") ? indent : 0);

/** Returns the shortened content of a cell. @param {unknown} value @param {string} type */
export function cell(value, type) {
  if (value === null) return h("span", "null", "NULL");
  if (
    Array.isArray(value) &&
    /^(vector|halfvec)$/.test(type) &&
    value.length > DIMENSIONS_SHOWN + 1
  ) {
    const start = value.slice(0, DIMENSIONS_SHOWN).map((it) => Number(Number(it).toPrecision(3)));
    return [`[${start.join(", ")}, …] `, h("span", "muted", `${count(value.length)} dimensions`)];
  }
  const text = toText(value, type);
  return text.length > TEXT_SHOWN ? `${text.slice(0, TEXT_SHOWN)}…` : text;
}

/** @param {Column} column @param {unknown} value */
function showValue({ name, type }, value) {
  const text = value === null ? "NULL" : toText(value, type, 2);
  const box = dialog(
    name,
    h("pre", { class: "value", tabindex: 0 }, text),
    h(
      "footer",
      {},
      button("Copy", () => copy(text)),
      button("Close", () => box.close()),
    ),
  );
}

/** @param {Column[]} columns @param {unknown[][]} rows */
export function grid(columns, rows) {
  const kinds = columns.map(({ type }) => NUMBER_TYPE.test(type) && "number");
  const body = h(
    "tbody",
    {},
    rows.map((row, n) =>
      h(
        "tr",
        {},
        h("th", { scope: "row" }, n + 1),
        row.map((value, c) =>
          h("td", { class: kinds[c], tabindex: n || c ? -1 : 0 }, cell(value, columns[c].type)),
        ),
      ),
    ),
  );

  /** Returns the row and the column of an event's cell. @param {Event} event */
  function position({ target }) {
    const td = target instanceof Element && target.closest("td");
    return (
      td && [
        /** @type {HTMLTableRowElement} */ (td.parentElement).sectionRowIndex,
        td.cellIndex - 1,
      ]
    );
  }
  body.ondblclick = (event) => {
    const at = position(event);
    if (at) showValue(columns[at[1]], rows[at[0]][at[1]]);
  };
  body.onkeydown = (event) => {
    const at = position(event);
    if (!at || event.ctrlKey || event.metaKey || event.altKey) return;
    const [r, c] = at;
    const to = {
      ArrowUp: [r - 1, c],
      ArrowDown: [r + 1, c],
      ArrowLeft: [r, c - 1],
      ArrowRight: [r, c + 1],
      PageUp: [Math.max(0, r - 10), c],
      PageDown: [Math.min(rows.length - 1, r + 10), c],
      Home: [r, 0],
      End: [r, columns.length - 1],
    }[event.key];
    if (to) body.rows[to[0]]?.cells[to[1] + 1]?.focus();
    else if (event.key === "Enter") showValue(columns[c], rows[r][c]);
    else return;
    event.preventDefault();
  };
  // The grid is one tab stop: the cell that had the focus last.
  body.addEventListener("focusin", ({ target }) => {
    body.querySelector('[tabindex="0"]')?.setAttribute("tabindex", "-1");
    if (target instanceof HTMLElement) target.tabIndex = 0;
  });

  return h(
    "div",
    "scroll grid",
    h(
      "table",
      { role: "grid", "aria-label": "Result", "aria-readonly": "true" },
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          h("th", {}, h("span", "unseen", "Row")),
          columns.map(({ name, type }, c) =>
            h("th", { scope: "col", class: kinds[c] }, name, " ", h("small", {}, type)),
          ),
        ),
      ),
      body,
    ),
  );
}
