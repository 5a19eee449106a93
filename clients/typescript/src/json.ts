// JSON without loss of integers. JSON.parse rounds above 2^53, and JSON.stringify rejects bigint.

import { invalid } from "./error.js";

/** A JSON value. An integer outside the safe range of `number` is a `bigint`. */
export type Json = null | boolean | number | bigint | string | Json[] | { [name: string]: Json };

/** The nesting limit of jsonb. It also ends the walk of a cyclic value. */
const DEPTH_MAX = 1000;

/** Returns the JSON of a value. Fails where JSON.stringify would silently write another value. */
export function stringify(value: unknown, depth = 0): string {
  if (depth > DEPTH_MAX) throw invalid("could not encode a value as JSON: it is nested too deeply");
  if (value === null || typeof value === "string" || typeof value === "boolean") {
    return JSON.stringify(value);
  }
  if (typeof value === "bigint") return value.toString();
  if (typeof value === "number") return numberText(value);
  if (typeof value !== "object") throw invalid(`could not encode ${typeof value} as JSON`);
  if (value instanceof Date) return JSON.stringify(dateText(value));
  if (Array.isArray(value) || value instanceof Float32Array || value instanceof Float64Array) {
    return `[${Array.from(value, (item) => stringify(item, depth + 1)).join(",")}]`;
  }
  if ("toJSON" in value && typeof value.toJSON === "function" && !ArrayBuffer.isView(value)) {
    return stringify(value.toJSON(), depth + 1);
  }
  // A Map, a Set or a Promise has no enumerable members, and would become {}.
  const tag = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (tag !== "Object") throw invalid(`could not encode a value of type ${tag} as JSON`);
  const members = Object.entries(value)
    .filter(([, item]) => item !== undefined)
    .map(([name, item]) => `${JSON.stringify(name)}:${stringify(item, depth + 1)}`);
  return `{${members.join(",")}}`;
}

export function dateText(date: Date): string {
  if (Number.isNaN(date.getTime())) throw invalid("could not encode an invalid Date");
  return date.toISOString();
}

function numberText(value: number): string {
  if (!Number.isFinite(value)) throw invalid(`could not encode ${value} as JSON`);
  if (Math.abs(value) <= Number.MAX_SAFE_INTEGER) return String(value);
  // jsonb prints 1e21 as an integer, which `parse` would return as a bigint. It keeps a ".0".
  const [mantissa = "", exponent] = Math.abs(value).toExponential().split("e");
  const digits = mantissa.replace(".", "").padEnd(Number(exponent) + 1, "0");
  return `${value < 0 ? "-" : ""}${digits}.0`;
}

/** Parses a JSON object or array. Integers outside the safe range become bigint. */
export function parse(text: string): unknown {
  if (!/[:,[]\s*-?\d{16}/.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_, value, context?: { source?: string }) => {
    if (typeof value !== "number" || Number.isSafeInteger(value)) return value;
    const digits = context?.source;
    if (digits === undefined) throw new TypeError("this runtime cannot read long integers in JSON");
    return /^-?\d+$/.test(digits) ? BigInt(digits) : value;
  });
}
