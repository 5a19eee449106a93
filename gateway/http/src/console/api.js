// Client of the HTTP API.

/** @typedef {Record<string, any>} Row */
/** @typedef {{name: string, type: string}} Column */
/**
 * @typedef {{code?: string, message: string, detail?: string, hint?: string, position?: number}} Report
 */
/** @typedef {{settings?: Record<string, string>, signal?: AbortSignal}} Options */
/** @typedef {{role: string, password: string, database: string}} Login */

/** Prefix of the console's own statements, which the statement lists hide. */
export const MARK = "/* console */";
const TIMEOUT_MS = 15_000;

/** Dispatches `online`, `offline` and `unauthorized`. */
export const connection = new EventTarget();

/** The current login. Empty fields select the server's defaults. It is never stored. */
export const login = { role: "", password: "", database: "" };

export class ApiError extends Error {
  /** @param {Report} report @param {number} status The HTTP status, or 0 without a response. */
  constructor(report, status) {
    super(report.message);
    this.report = report;
    this.status = status;
  }
}

/** Quotes an identifier, or the parts of a qualified name. @param {string[]} names */
export const quote = (...names) => names.map((name) => `"${name.replaceAll('"', '""')}"`).join(".");

/** @param {unknown} error */
export const isAbort = (error) => error instanceof DOMException && error.name === "AbortError";

/** Converts a failure of the network to an `ApiError`. @param {unknown} error @returns {never} */
function disconnected(error) {
  if (isAbort(error)) throw error;
  if (error instanceof DOMException && error.name === "TimeoutError") {
    throw new ApiError({ message: `The server did not answer within ${TIMEOUT_MS / 1000} s.` }, 0);
  }
  connection.dispatchEvent(new Event("offline"));
  throw new ApiError({ message: "The connection to the server failed." }, 0);
}

/** The server's clock minus the browser's, in milliseconds. */
let clockOffset = 0;

/** True after the server could not check a key. The next statement then runs without one. */
let skipsKey = false;

/** Returns a UUID of version 7, with which the server runs a resent request only once. */
function requestKey() {
  const time = (Date.now() + clockOffset).toString(16).padStart(12, "0");
  const bytes = crypto.getRandomValues(new Uint8Array(9));
  const random = Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join("");
  const digits = `${time}7${random.slice(0, 3)}8${random.slice(3)}`;
  return digits.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/**
 * Sends a GET request, or a POST request with `body`. Throws unless the status is a success.
 * @param {string} path @param {object} [body] @param {AbortSignal} [signal]
 */
async function send(
  path,
  body,
  signal = AbortSignal.timeout(TIMEOUT_MS),
  accept = "application/json",
  as = login,
  key = "",
) {
  const headers = new Headers({ Accept: accept });
  if (key) headers.set("Cortex-Request-Key", key);
  if (body) headers.set("Content-Type", "application/json");
  if (as.role) {
    const utf8 = new TextEncoder().encode(`${as.role}:${as.password}`);
    headers.set("Authorization", `Basic ${btoa(String.fromCharCode(...utf8))}`);
  }
  const request = { method: body ? "POST" : "GET", body: JSON.stringify(body), headers, signal };
  // Without credentials, a 401 does not open the browser's own login prompt.
  const response = await fetch(path, { ...request, credentials: "omit" }).catch(disconnected);
  connection.dispatchEvent(new Event("online"));
  clockOffset = Date.parse(response.headers.get("Date") ?? "") - Date.now() || 0;
  if (response.ok) return response;
  if (response.status === 401) connection.dispatchEvent(new Event("unauthorized"));
  const answer = await response.json().catch(() => null);
  const report = answer?.error ?? {
    message: `The server returned HTTP status ${response.status}.`,
  };
  // An operator needs the console most while the meta shard, which stores the keys, is down.
  if (key && response.status === 503 && report.code === "40003") {
    skipsKey = true;
    report.hint = "Run the statement again if it is safe to repeat. The next run has no key.";
  }
  throw new ApiError(report, response.status);
}

/** @param {string} path @param {object} [body] @returns {Promise<Row>} */
export const call = async (path, body) => (await send(path, body)).json().catch(() => ({}));

/** @param {Options} options */
const session = ({ settings }, as = login) => ({
  database: as.database || undefined,
  settings: { application_name: "cortexdb console", ...settings },
});

/**
 * Runs one of the console's own statements, and returns its rows.
 * @param {string} query @param {unknown[]} params @param {Options} options
 * @returns {Promise<Row[]>}
 */
export async function sql(query, params = [], options = {}, as = login) {
  const body = { query: `${MARK} ${query}`, params, ...session(options, as) };
  const response = await send("/v1/sql", body, options.signal, undefined, as);
  const answer = await response.json().catch(disconnected);
  if (answer.error) throw new ApiError(answer.error, response.status);
  return answer.results[0].rows ?? [];
}

/**
 * Keeps the digits of long numbers.
 * @param {string} _ @param {unknown} value @param {{source?: string}} [context]
 */
function exactly(_, value, context) {
  const isLong = typeof value === "number" && (context?.source?.length ?? 0) > 15;
  return isLong ? Reflect.get(JSON, "rawJSON")(context?.source) : value;
}

/**
 * Runs the user's statements, and yields each line of the response with its length. Leaving the
 * loop early closes the request, which cancels the statement.
 * With `isSingle`, the server rejects several statements.
 * @param {string} query @param {Options & {isSingle?: boolean}} options
 * @returns {AsyncGenerator<[Row, number]>}
 */
export async function* stream(query, options) {
  const work = options.isSingle ? { queries: [{ query }] } : { query };
  const body = { ...work, row_mode: "array", ...session(options) };
  const key = skipsKey ? "" : requestKey();
  skipsKey = false;
  const response = await send("/v1/sql", body, options.signal, "application/x-ndjson", login, key);
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  let hasJson = false;
  try {
    while (reader) {
      const { done, value } = await reader.read().catch(disconnected);
      if (done) break;
      const lines = value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const text of lines.filter(Boolean)) {
        /** @type {Row} */
        const line = JSON.parse(text, hasJson ? exactly : undefined);
        if (line.error) throw new ApiError(line.error, response.status);
        if (line.status) return;
        // A type that a user has created has no name in the response.
        for (const column of line.columns ?? []) column.type ??= "";
        if (line.columns)
          hasJson = line.columns.some((/** @type {Column} */ c) => c.type.includes("json"));
        yield [line, text.length];
      }
    }
    throw new ApiError({ message: "The response ended before the statement did." }, 0);
  } finally {
    reader?.cancel().catch(() => {});
  }
}
