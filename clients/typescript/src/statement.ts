// A statement with its parameters, and the division of many items into statements.

/** A statement as the HTTP API takes it. */
export interface Statement {
  query: string;
  params: unknown[];
}

/** Adds a parameter to a statement, and returns its placeholder. */
export type Bind = (value: unknown) => string;

/** The statements of one request. Several statements run as a transaction. */
export interface Batch {
  statements: Statement[];
  /** The number of the caller's items that the batch covers. */
  nItems?: number;
}

/** Keeps a request below 1 MiB, which is a common limit of proxies. */
const BATCH_BYTES_MAX = 1_000_000;
/** Keeps a statement short, and far below the limit on its parameters. */
const BATCH_ITEMS_MAX = 1000;

export function statement(write: (bind: Bind) => string): Statement {
  const params: unknown[] = [];
  return { query: write((value) => `$${params.push(value)}`), params };
}

/** Divides encoded items into batches. An item above the size limit gets its own batch. */
export function batches<T>(items: readonly T[], write: (part: T[]) => Statement[]): Batch[] {
  const encoder = new TextEncoder();
  const parts: T[][] = [];
  let nBytes = 0;
  for (const item of items) {
    const size = encoder.encode(JSON.stringify(item)).length;
    const part = parts.at(-1);
    if (part && part.length < BATCH_ITEMS_MAX && nBytes + size <= BATCH_BYTES_MAX) {
      part.push(item);
      nBytes += size;
    } else {
      parts.push([item]);
      nBytes = size;
    }
  }
  return parts.map((part) => ({ statements: write(part), nItems: part.length }));
}

/** Keeps the last row of each key, because ON CONFLICT cannot update a row twice. */
export function lastOfEachKey<T extends readonly [string, ...unknown[]]>(rows: T[]): T[] {
  return [...new Map(rows.map((row) => [row[0], row])).values()];
}
