// Converts between JavaScript values and the parameters and rows of the HTTP API.

import { invalid, positive } from "./error.js";
import { dateText, stringify } from "./json.js";

export type Vector = readonly number[] | Float32Array | Float64Array;

/** The value of `$1`, `$2` and so on. An object is jsonb. */
export type Parameter = null | boolean | number | bigint | string | object;

export type Row = Record<string, unknown>;

export interface Column {
  name: string;
  /** The name of the SQL type, such as `int8`. */
  type: string;
}

/** The result of one statement. */
export interface Result<R = Row> {
  rows: R[];
  columns: Column[];
  /** The command, such as `INSERT`. */
  command: string;
  /** The number of rows that the statement returned or changed. */
  rowCount: number;
}

/** A result as the server sends it. */
export interface WireResult {
  columns?: (Column & { type_oid: number })[];
  rows?: Row[];
  command: string;
  row_count: number | null;
}

/** The limit of CortexQL, which the SQL of `putMany` does not check. */
const TTL_MS_MAX = 36_500 * 86_400_000;

/** Returns a parameter in the form that the server converts by the parameter's type. */
export function encodeParameter(value: unknown): unknown {
  if (!Array.isArray(value)) return sqlText(value) ?? exactInteger(value);
  // The server reads a list as JSON where the statement needs JSON, and would store the text of
  // NaN or of bytes as a string. It rejects the text of an SQL array there.
  return lacksJsonForm(value) ? arrayText(value) : value.map(encodeElement);
}

function encodeElement(value: unknown): unknown {
  return Array.isArray(value) ? value.map(encodeElement) : (sqlText(value) ?? value);
}

/** Returns the text of a value that JSON cannot represent, and undefined for any other value. */
function sqlText(value: unknown): string | undefined {
  if (typeof value === "number" && !Number.isFinite(value)) return String(value);
  if (value instanceof Uint8Array) return bytesText(value);
  return value instanceof Date ? timestampText(value) : undefined;
}

function lacksJsonForm(value: unknown): boolean {
  if (Array.isArray(value)) return value.some(lacksJsonForm);
  return value instanceof Uint8Array || (typeof value === "number" && !Number.isFinite(value));
}

function arrayText(value: unknown): string {
  if (value === null) return "NULL";
  if (Array.isArray(value)) return `{${Array.from(value, arrayText).join(",")}}`;
  const text = sqlText(value) ?? (typeof value === "string" ? value : stringify(value));
  return `"${text.replace(/["\\]/g, "\\$&")}"`;
}

/** PostgreSQL reads neither the signed years of ISO 8601 nor the year 0. */
function timestampText(date: Date): string {
  const rest = dateText(date).replace(/^[+-]?\d+/, "");
  const year = date.getUTCFullYear();
  return `${String(year > 0 ? year : 1 - year).padStart(4, "0")}${rest}${year > 0 ? "" : " BC"}`;
}

/** Converts a number in the range of SQL's bigint, because `stringify` may give it a fraction. */
export function exactInteger(value: unknown): unknown {
  const fits = typeof value === "number" && Number.isInteger(value) && Math.abs(value) <= 2 ** 63;
  return fits ? BigInt(value) : value;
}

/** Returns a key or an ID. A NULL would silently match no row. */
export function keyText(key: string): string {
  if (typeof key === "string") return key;
  throw invalid(`a key or ID must be a string, but has type ${typeof key}`);
}

export function durationText(ms: number): string {
  if (positive("ttlMs", ms) <= TTL_MS_MAX) return `${ms} milliseconds`;
  throw invalid(`"ttlMs" must be at most ${TTL_MS_MAX}, but is ${ms}`);
}

export function vectorText(vector: Vector): string {
  const isFloat32 = vector instanceof Float32Array;
  if (!isFloat32 && !Array.isArray(vector) && !(vector instanceof Float64Array)) {
    throw invalid("a vector must be an array of numbers, a Float32Array or a Float64Array");
  }
  const components = Array.from(vector, (component: number) => {
    if (!Number.isFinite(component)) throw invalid("a vector must contain only finite numbers");
    // Nine digits identify a 32-bit float, and halve the size of a request.
    return Number(Math.fround(component).toPrecision(9));
  });
  return `[${components.join(",")}]`;
}

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

export function bytesText(bytes: Uint8Array): string {
  return `\\x${Array.from(bytes, (byte) => HEX[byte]).join("")}`;
}

/** Reads both formats of the setting `bytea_output`. */
function parseBytes(text: string): Uint8Array {
  if (!text.startsWith("\\x")) {
    const decode = (it: string) =>
      it.length === 4 ? Number.parseInt(it.slice(1), 8) : it.charCodeAt(0);
    return Uint8Array.from(text.match(/\\[0-7]{3}|\\\\|./gs) ?? [], decode);
  }
  const byte = (_: unknown, at: number) => Number.parseInt(text.slice(2 + 2 * at, 4 + 2 * at), 16);
  return Uint8Array.from({ length: text.length / 2 - 1 }, byte);
}

type Decoder = (value: unknown) => unknown;

function scalar(convert: (text: string) => unknown): Decoder {
  return (value) => (typeof value === "string" ? convert(value) : value);
}

/** An array with other lower bounds than 1 arrives as a string, and stays one. */
function array(convert: (text: string) => unknown): Decoder {
  const item: Decoder = (it) => (Array.isArray(it) ? it.map(item) : scalar(convert)(it));
  return (value) => (Array.isArray(value) ? value.map(item) : value);
}

/** The decoders of bytea, int8, float4, float8 and their arrays, by OID. */
const DECODERS: Record<number, Decoder> = {
  17: scalar(parseBytes),
  20: scalar(BigInt),
  700: scalar(Number),
  701: scalar(Number),
  1001: array(parseBytes),
  1016: array(BigInt),
  1021: array(Number),
  1022: array(Number),
};

export function decodeResult({ columns = [], rows = [], command, row_count }: WireResult): Result {
  for (const { name, type_oid } of columns) {
    const decode = DECODERS[type_oid];
    if (decode) for (const row of rows) row[name] = decode(row[name]);
  }
  const described = columns.map(({ name, type }) => ({ name, type }));
  return { rows, columns: described, command, rowCount: row_count ?? rows.length };
}
