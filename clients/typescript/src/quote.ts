// Quotes the parts of a statement that cannot be parameters: names, and paths of fields.
//
// A path is part of the statement so that the planner can match it with an index.

import { invalid } from "./error.js";

/** A top-level field, or the names and array positions that lead to a nested field. */
export type Path = string | readonly (string | number)[];

/** SQL would truncate a longer name, and could then refer to another object. */
export const NAME_BYTES_MAX = 63;

function checkedName(name: string): string {
  const nBytes = typeof name === "string" ? new TextEncoder().encode(name).length : 0;
  if (nBytes > 0 && nBytes <= NAME_BYTES_MAX && !name.includes("\0")) return name;
  throw invalid(`invalid name "${name}": it must have 1 to ${NAME_BYTES_MAX} bytes, without NUL`);
}

/** Quotes the name of a table, a column or another object for SQL. */
export function quoteName(name: string): string {
  return `"${checkedName(name).replaceAll('"', '""')}"`;
}

/** Quotes a name for CortexQL, where a backslash in double quotes is an escape. */
export function cortexqlName(name: string): string {
  // With a doubled quote in a name, the server reads CREATE INDEX as SQL.
  return `"${checkedName(name).replaceAll("\\", "\\\\").replaceAll('"', "\\u0022")}"`;
}

/** Quotes a string for CortexQL, where a backslash in single quotes is literal. */
export function cortexqlString(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}

/** Quotes a string for SQL. The E form does not depend on standard_conforming_strings. */
export function sqlString(text: string): string {
  const quoted = cortexqlString(text);
  return text.includes("\\") ? `E${quoted.replaceAll("\\", "\\\\")}` : quoted;
}

/** Returns the checked names and positions of a path. */
export function steps(path: Path): readonly (string | number)[] {
  const list = typeof path === "string" ? [path] : path;
  const isStep = (step: string | number) =>
    typeof step === "string" ? !step.includes("\0") : Number.isSafeInteger(step) && step >= 0;
  if (Array.isArray(list) && list.length > 0 && list.every(isStep)) return list;
  throw invalid("the path of a field must consist of names without NUL, and positions from 0");
}

/** Returns a field of the document in CortexQL. */
export function cortexqlField(path: Path): string {
  const text = steps(path).map((step) => `[${JSON.stringify(step)}]`);
  return `JSON(${cortexqlString(`$${text.join("")}`)})`;
}

/** Returns a field of `meta` as jsonb, in the form that CortexQL's filters are lowered to. */
export function metaField(path: Path): string {
  const text = steps(path).map((step) => `"${String(step).replace(/["\\]/g, "\\$&")}"`);
  return `(meta #> ${sqlString(`{${text.join(",")}}`)})`;
}

/** Returns a field of `meta` as text, in the form that a hybrid search is lowered to. */
export function metaText(path: Path): string {
  const arrows = steps(path).map((step, at, all) => {
    const arrow = at === all.length - 1 ? "->>" : "->";
    return `${arrow} ${typeof step === "string" ? sqlString(step) : step}`;
  });
  return `(meta ${arrows.join(" ")})`;
}
