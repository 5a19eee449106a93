// Saves a result as CSV for spreadsheets, by the rules of `escape_formulas` in the HTTP API.

import { h } from "./dom.js";
import { NUMBER_TYPE, toText } from "./grid.js";

/** @import { Column } from "./api.js" */

const FORMULA = /^([\t\r]|\s*[=+\-@])/;
/** Excel reads a file without this mark in the system's legacy encoding. */
const BYTE_ORDER_MARK = "\ufeff";
/** Time for the browser to begin a download before its data is released. */
const RELEASE_MS = 60_000;

/** @param {unknown} value @param {string} type */
function field(value, type) {
  if (value === null) return "";
  const text = toText(value, type);
  const prefix = FORMULA.test(text) && !NUMBER_TYPE.test(type) && type !== "money" ? "'" : "";
  return prefix || /^$|[,;"\t\r\n]/.test(text) ? `"${prefix}${text.replaceAll('"', '""')}"` : text;
}

/** @param {Column[]} columns @param {unknown[][]} rows */
export function downloadCsv(columns, rows) {
  const lines = [
    columns.map(({ name }) => field(name, "text")),
    ...rows.map((row) => row.map((value, c) => field(value, columns[c].type))),
  ].map((fields) => `${fields.join(",")}\n`);
  const href = URL.createObjectURL(new Blob([BYTE_ORDER_MARK, ...lines], { type: "text/csv" }));
  h("a", { href, download: "result.csv" }).click();
  setTimeout(() => URL.revokeObjectURL(href), RELEASE_MS);
}
