// Derives the name of an index from its definition, so that IF NOT EXISTS finds the index.
//
// The Python client derives the same names. A hybrid search fails if a field has two text indexes.

import { NAME_BYTES_MAX, type Path, steps } from "./quote.js";

export type IndexKind = "btree" | "unique" | "bm25";

const DIGITS = 12;

export function derivedIndexName(table: string, kind: IndexKind, path: Path): string {
  const encoder = new TextEncoder();
  const list = steps(path).map((step) => JSON.stringify(step));
  const definition = `[${JSON.stringify(table)}, "${kind}", [${list.join(", ")}]]`;
  const { read } = encoder.encodeInto(table, new Uint8Array(NAME_BYTES_MAX - DIGITS - 1));
  return `${table.slice(0, read)}_${sha256(encoder.encode(definition)).slice(0, DIGITS)}`;
}

const PRIMES = Array.from({ length: 310 }, (_, at) => at + 2).filter((n, _, all) =>
  all.every((divisor) => divisor >= n || n % divisor !== 0),
);

const fraction = (root: number) => ((root % 1) * 2 ** 32) | 0;
const rotated = (word: number, nBits: number) => (word >>> nBits) | (word << (32 - nBits));

/** Returns the digest in hexadecimal. Web Crypto is asynchronous, and needs HTTPS in a browser. */
function sha256(bytes: Uint8Array): string {
  const padded = new Uint8Array(Math.ceil((bytes.length + 9) / 64) * 64);
  padded.set(bytes);
  padded[bytes.length] = 0x80;
  const input = new DataView(padded.buffer);
  input.setBigUint64(padded.length - 8, BigInt(bytes.length * 8));
  let hash = PRIMES.slice(0, 8).map((prime) => fraction(Math.sqrt(prime)));
  for (let offset = 0; offset < padded.length; offset += 64) {
    const words = Array.from({ length: 16 }, (_, at) => input.getInt32(offset + 4 * at));
    let state = hash;
    for (const prime of PRIMES) {
      const [a = 0, b = 0, c = 0, d = 0, e = 0, f = 0, g = 0, h = 0] = state;
      const { 0: word = 0, 1: x = 0, 9: y = 0, 14: z = 0 } = words;
      const choice = (rotated(e, 6) ^ rotated(e, 11) ^ rotated(e, 25)) + ((e & f) ^ (~e & g));
      const first = h + choice + fraction(Math.cbrt(prime)) + word;
      const majority = (a & b) ^ (a & c) ^ (b & c);
      const second = (rotated(a, 2) ^ rotated(a, 13) ^ rotated(a, 22)) + majority;
      state = [(first + second) | 0, a, b, c, (d + first) | 0, e, f, g];
      const low = rotated(x, 7) ^ rotated(x, 18) ^ (x >>> 3);
      const high = rotated(z, 17) ^ rotated(z, 19) ^ (z >>> 10);
      words.shift();
      words.push((word + low + y + high) | 0);
    }
    hash = hash.map((word, at) => (word + (state[at] ?? 0)) | 0);
  }
  return hash.map((word) => (word >>> 0).toString(16).padStart(8, "0")).join("");
}
