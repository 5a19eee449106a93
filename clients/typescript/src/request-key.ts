// Creates the keys with which the server runs a resent request only once. See docs/http.md.

export const KEY_HEADER = "Cortex-Request-Key";

/** False only in Node.js. Browsers resend a POST if a reused connection closes without a response. */
export function mayResend(): boolean {
  const { navigator } = globalThis as { navigator?: { userAgent?: string } };
  return !navigator?.userAgent?.startsWith("Node.js");
}

/** Dates keys by the server's clock, because the server rejects a key whose time is far from it. */
export class RequestKeys {
  /** The server's clock minus the client's, in milliseconds. */
  #offset: number | undefined;

  get hasClock(): boolean {
    return this.#offset !== undefined;
  }

  observe(response: Response): void {
    this.#offset = Date.parse(response.headers.get("Date") ?? "") - Date.now() || 0;
  }

  /** Returns a new UUID of version 7. */
  next(): string {
    const time = (Date.now() + (this.#offset ?? 0)).toString(16).padStart(12, "0");
    // Unlike randomUUID, this function also exists on pages without HTTPS.
    const bytes = crypto.getRandomValues(new Uint8Array(9));
    const random = Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join("");
    const digits = `${time}7${random.slice(0, 3)}8${random.slice(3)}`;
    return digits.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  }
}
