// Sends one request to `POST /v1/sql`, and turns every failure into an error with its outcome.

import { CortexError, type ErrorFields, invalid, outcomeOf, positive } from "./error.js";
import { parse, stringify } from "./json.js";
import { KEY_HEADER, mayResend, RequestKeys } from "./request-key.js";
import { pause } from "./retry.js";
import { Slots } from "./slots.js";
import type { Statement } from "./statement.js";
import { decodeResult, type Result, type WireResult } from "./values.js";

/** Settings of the session, such as `{ statement_timeout: "5s" }`. */
export type Settings = Readonly<Record<string, string | number | boolean>>;

export interface Notice {
  severity: string;
  code: string;
  message: string;
  detail?: string;
  hint?: string;
}

export interface HttpOptions {
  /** The address of the HTTP port. The default is `http://127.0.0.1:8432`. */
  url?: string | URL;
  user?: string;
  password?: string;
  database?: string;
  /** Settings for every call. */
  settings?: Settings;
  /** Additional headers, for example for a proxy. */
  headers?: Readonly<Record<string, string>>;
  /** Gives each write a key, so that a resent one runs once. The default is true outside Node.js. */
  requestKeys?: boolean;
  /** The limit on concurrent requests, beyond which calls wait. The default is 32. */
  maxConnections?: number;
  /** Replaces the global `fetch`. Without `requestKeys`, it must not repeat requests. */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
  /** Receives the notices and warnings of the server. Its exceptions are only logged. */
  onNotice?: (notice: Notice) => void;
}

export interface SqlRequest {
  work: Statement | { queries: Statement[] };
  isWrite: boolean;
  settings?: Settings;
  signal?: AbortSignal;
}

interface Reply {
  results?: WireResult[];
  notices?: Notice[];
  error?: ErrorFields;
}

/** The server may close the connection of a larger request, which would hide the outcome. */
const BODY_BYTES_MAX = 16 << 20;

/** Leaves most of the server's 256 HTTP connections to other clients. */
const CONNECTIONS_MAX = 32;

/** Keeps a wrong Retry-After header from stalling a call. */
const BUSY_SECONDS_MAX = 10;

/** Node's codes for failures that precede the request. A browser reports no cause. */
const NOT_CONNECTED =
  /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$|CERT|^UNABLE_TO_VERIFY/;

/** Node's messages for a failed TLS handshake, which also precedes the request. */
const NO_HANDSHAKE =
  /wrong version number|packet length too long|handshake failure|alert protocol version|before secure TLS/;

/** The server has rejected the request before it ran, and has named a time for the next attempt. */
class Busy {
  constructor(
    readonly error: CortexError,
    readonly seconds: number,
  ) {}
}

export class Http {
  readonly #url: string;
  readonly #headers: Headers;
  readonly #options: HttpOptions;
  readonly #keys: RequestKeys | undefined;
  readonly #slots: Slots;
  readonly #attemptsMax: number;

  constructor(options: HttpOptions, attemptsMax: number) {
    const url = parseUrl(options.url ?? "http://127.0.0.1:8432");
    const user = options.user ?? decoded(url.username);
    const password = options.password ?? decoded(url.password);
    this.#url = `${url.origin}${url.pathname.replace(/\/$/, "")}/v1/sql`;
    this.#options = options;
    this.#slots = new Slots(positive("maxConnections", options.maxConnections ?? CONNECTIONS_MAX));
    this.#attemptsMax = attemptsMax;
    this.#keys = (options.requestKeys ?? mayResend()) ? new RequestKeys() : undefined;
    this.#headers = new Headers(options.headers);
    this.#headers.set("Content-Type", "application/json");
    this.#headers.set("Accept", "application/json");
    if (user !== undefined || password !== undefined) {
      this.#headers.set("Authorization", basic(user ?? "postgres", password ?? ""));
    }
  }

  async send(request: SqlRequest): Promise<Result[]> {
    // The caller may change its arguments while the request waits.
    const body = this.#body(request);
    for (let nAttempts = 1; ; nAttempts++) {
      const reply = await this.#slots.run(() => this.#sendOnce(request, body), request.signal);
      if (!(reply instanceof Busy)) return reply;
      if (nAttempts >= this.#attemptsMax) throw reply.error;
      await pause(Math.min(reply.seconds, BUSY_SECONDS_MAX) * 1000, request.signal);
    }
  }

  async #sendOnce({ signal, isWrite }: SqlRequest, body: BodyInit): Promise<Result[] | Busy> {
    const { fetch = globalThis.fetch } = this.#options;
    const init = { method: "POST", headers: new Headers(this.#headers), body };
    if (isWrite && this.#keys) {
      if (!this.#keys.hasClock) await this.#readClock(this.#keys, signal);
      init.headers.set(KEY_HEADER, this.#keys.next());
    }
    signal?.throwIfAborted();
    let status: number | undefined;
    let retryAfter: string | null;
    let reply: Reply | null;
    try {
      // After a redirect, a refused connection would not prove that nothing was sent.
      const response = await fetch(this.#url, { ...init, signal, redirect: "manual" });
      status = response.status;
      retryAfter = response.headers.get("Retry-After");
      this.#keys?.observe(response);
      reply = parse(await response.text()) as Reply | null;
    } catch (cause) {
      if (signal?.aborted && !isWrite) throw signal.reason;
      throw this.#unanswered(isWrite, status, cause);
    }
    for (const notice of Array.isArray(reply?.notices) ? reply.notices : []) this.#notify(notice);
    // An error after the first 64 kB of a result has the status 200.
    if (typeof reply?.error?.code === "string" && /^[0-9A-Z]{5}$/.test(reply.error.code)) {
      const { code, message, detail, hint, position, constraint, index } = reply.error;
      const fields = { code, message, detail, hint, position, constraint, index, status };
      const error = new CortexError({ ...fields, outcome: outcomeOf(code, isWrite) });
      if (code === "53300" && retryAfter !== null) return new Busy(error, Number(retryAfter) || 0);
      throw error;
    }
    if (status !== 200 || !Array.isArray(reply?.results)) throw this.#unanswered(isWrite, status);
    return reply.results.map(decodeResult);
  }

  #notify(notice: Notice): void {
    try {
      this.#options.onNotice?.(notice);
    } catch (error) {
      // A rejected call would hide that its write is committed.
      console.error("@cortexdb/client: onNotice has thrown an exception:", error);
    }
  }

  /** Reads the Date header of a response. After a failure, the key has the client's own time. */
  async #readClock(keys: RequestKeys, signal?: AbortSignal): Promise<void> {
    const { fetch = globalThis.fetch, headers } = this.#options;
    const url = this.#url.replace(/sql$/, "openapi.json");
    const init: RequestInit = { method: "HEAD", headers, signal, cache: "no-store" };
    try {
      keys.observe(await fetch(url, { ...init, redirect: "manual" }));
    } catch {
      // The write reports an unreachable server.
    }
  }

  #body({ work, settings }: SqlRequest): BodyInit {
    const { database, settings: defaults } = this.#options;
    const text = stringify({ ...work, database, settings: { ...defaults, ...settings } });
    const nBytes = new TextEncoder().encode(text).length;
    if (nBytes <= BODY_BYTES_MAX) return text;
    throw new CortexError({
      code: "54000",
      message: `could not send a request of ${nBytes} bytes: the limit is ${BODY_BYTES_MAX} bytes`,
      hint: "Split the transaction or the value.",
    });
  }

  /** Returns the error for a request without a complete response from the database. */
  #unanswered(isWrite: boolean, status: number | undefined, cause?: unknown): CortexError {
    const inner = (cause as { cause?: { code?: string; message?: string } } | undefined)?.cause;
    const reason =
      status !== undefined && (status !== 200 || cause === undefined)
        ? `unexpected response with HTTP status ${status}`
        : inner?.message || inner?.code || String(cause);
    const error = (code: string, action: string, fields?: Partial<ErrorFields>) => {
      const message = `could not ${action} ${this.#url}: ${reason}`;
      return new CortexError({ code, message, status, cause, ...fields });
    };
    const isUnsent = NOT_CONNECTED.test(inner?.code ?? "") || NO_HANDSHAKE.test(reason);
    if (status === undefined && isUnsent) return error("08001", "connect to");
    if (status !== undefined && status >= 400 && status < 500 && status !== 408) {
      return error("08004", "send the request to");
    }
    const limit = /^UND_ERR_(HEADERS|BODY)_TIMEOUT$/.test(inner?.code ?? "")
      ? 'Node.js waits 300 s for a response. Pass a "fetch" option with a longer timeout.'
      : undefined;
    if (!isWrite) return error("08006", "read the response of", { hint: limit });
    const check = "Check whether the write was committed before you repeat it.";
    const hint = limit ? `${check} ${limit}` : check;
    return error("40003", "read the outcome of a write from", { outcome: "unknown", hint });
  }
}

function parseUrl(url: string | URL): URL {
  // The message omits the URL, which may contain a password.
  const error = invalid('"url" must be an absolute URL that begins with http:// or https://');
  if (!/^https?:\/\//i.test(String(url))) throw error;
  try {
    return new URL(url);
  } catch {
    throw error;
  }
}

/** Returns the user or the password of a URL, or undefined if it has none. */
function decoded(part: string): string | undefined {
  try {
    return decodeURIComponent(part) || undefined;
  } catch {
    throw invalid('the login in "url" has an invalid escape: write % as %25');
  }
}

function basic(user: string, password: string): string {
  if (user.includes(":")) throw invalid('"user" cannot contain a colon in Basic authentication');
  return `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)))}`;
}
