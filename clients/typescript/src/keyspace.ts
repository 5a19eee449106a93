// The operations on keys and documents.

import {
  type CallOptions,
  hasRows,
  type IndexOptions,
  indexName,
  type Mode,
  nothing,
  type Returned,
  type Run,
  read,
  write,
} from "./command.js";
import { invalid, list, positive } from "./error.js";
import { clause, cortexql, type Where } from "./filter.js";
import { derivedIndexName } from "./index-name.js";
import { type Json, stringify } from "./json.js";
import { allItems, PAGE_SIZE, type Page, type PageOptions } from "./page.js";
import { cortexqlField, cortexqlName, type Path, quoteName } from "./quote.js";
import { type Bind, batches, lastOfEachKey, type Statement, statement } from "./statement.js";
import { bytesText, durationText, exactInteger, keyText, type Row } from "./values.js";

export interface Entry<T> {
  key: string;
  value: T;
}

export interface ExpiryOptions extends CallOptions {
  /** The lifetime of the key in milliseconds. The default is that of the keyspace. */
  ttlMs?: number;
}

export interface PutOptions<T> extends ExpiryOptions {
  /** Writes only if the key is missing. */
  ifAbsent?: boolean;
  /** Writes only if `get` would return this value. An explicit `undefined` means a missing key. */
  ifValue?: T | undefined;
}

/** A subset of the entries. `prefix` and `range` exclude each other. */
export interface KeySelection extends CallOptions {
  prefix?: string;
  /** Includes the first key and excludes the second. */
  range?: readonly [string, string];
  filter?: Where;
}

export interface ScanOptions extends KeySelection, PageOptions {
  reverse?: boolean;
}

/** The keyspace that the server creates on its first use in CortexQL. */
export const DEFAULT_KEYSPACE = "kv";

/** A keyspace whose values have the type `T`: JSON values, or `Uint8Array` for bytes. */
export class Keyspace<T = Json | Uint8Array, M extends Mode = "promise"> {
  readonly name: string;
  readonly #run: Run<M>;
  readonly #in: string;

  constructor(name: string, run: Run<M>) {
    this.name = name;
    this.#run = run;
    this.#in = `IN ${cortexqlName(name)}`;
  }

  /** Returns the value of a key, or undefined if the key is missing. */
  get(key: string, options: CallOptions = {}): Returned<M, T | undefined> {
    // GET returns text, in which the string "1" and the number 1 look alike.
    return this.#run(options, () =>
      read(
        (bind) => `${this.#in} SCAN ALL | WHERE key = ${bind(keyText(key))}`,
        ({ rows: [row] }) => row && entry<T>(row).value,
      ),
    );
  }

  /** Returns the value of each key, in the order of `keys`. */
  getMany(keys: readonly string[], options: CallOptions = {}): Returned<M, (T | undefined)[]> {
    return this.#run(options, () => {
      const wanted = list("keys", keys).map(keyText);
      return {
        batches: batches(wanted, (part) => [
          statement((bind) => `${this.#in} SCAN ALL | WHERE key IN (${part.map(bind).join(",")})`),
        ]),
        isWrite: false,
        decode(results) {
          const rows = results.flatMap((result) => result.rows);
          const values = new Map(rows.map((row) => [row.key, entry<T>(row).value]));
          return wanted.map((key) => values.get(key));
        },
      };
    });
  }

  has(key: string, options: CallOptions = {}): Returned<M, boolean> {
    return this.#run(options, () =>
      read(
        (bind) => `${this.#in} EXISTS ${bind(keyText(key))}`,
        ({ rows }) => rows[0]?.exists === true,
      ),
    );
  }

  /** Stores a value. Returns false if a condition prevented the write. */
  put(key: string, value: T, options: PutOptions<T> = {}): Returned<M, boolean> {
    const { ttlMs } = options;
    return this.#run(options, () =>
      write((bind) => {
        const put = `${this.#in} PUT ${bind(keyText(key))} ${valueText(value, bind)}`;
        const ttl = ttlMs === undefined ? "" : ` TTL ${bind(durationText(ttlMs))}`;
        return put + ttl + putCondition(options, bind);
      }, hasRows),
    );
  }

  /** Stores any number of entries, in batches. The last entry of a repeated key wins. */
  putMany(entries: readonly Entry<T>[], options: ExpiryOptions = {}): Returned<M, void> {
    const { ttlMs } = options;
    return this.#run(options, () => {
      const encoded = list("entries", entries).map(({ key, value }) =>
        value instanceof Uint8Array
          ? ([keyText(key), null, bytesText(value)] as const)
          : ([keyText(key), stringify(value), null] as const),
      );
      const insert = (part: typeof encoded) =>
        this.#sql((bind) => {
          const expiry =
            ttlMs === undefined
              ? "DEFAULT"
              : `statement_timestamp() + ${bind(durationText(ttlMs))}::interval`;
          const rows = lastOfEachKey(part).map((row) => `(${row.map(bind).join(",")},${expiry})`);
          return `INSERT INTO ${quoteName(this.name)} (key, value, raw, expires_at)
            VALUES ${rows.join(",")} ON CONFLICT (key) DO UPDATE
            SET value = excluded.value, raw = excluded.raw, expires_at = excluded.expires_at`;
        });
      return { batches: batches(encoded, insert), isWrite: true, decode: nothing };
    });
  }

  /** Deletes a key. Returns false if it was missing. */
  delete(key: string, options: CallOptions = {}): Returned<M, boolean> {
    return this.#run(options, () =>
      write((bind) => `${this.#in} DELETE ${bind(keyText(key))}`, hasRows),
    );
  }

  /** Deletes the selected entries, and returns their number. `{ prefix: "" }` selects all. */
  deleteWhere(selection: KeySelection): Returned<M, number> {
    return this.#run(selection, () => {
      const { prefix, range, filter } = selection;
      if (prefix === undefined && range === undefined && filter === undefined) {
        throw invalid('deleteWhere needs "prefix", "range" or "filter"');
      }
      const text = (bind: Bind) => `${this.#in} DELETE ${selected(selection, bind)}`;
      return write(text, (result) => result.rowCount);
    });
  }

  /** Adds to an integer of 64 bits, and returns the sum. A missing key counts as 0. */
  increment(key: string, by: number | bigint = 1, options: CallOptions = {}): Returned<M, bigint> {
    return this.#run(options, () =>
      write(
        (bind) => `${this.#in} INCR ${bind(keyText(key))} BY ${bind(stringify(exactInteger(by)))}`,
        ({ rows }) => rows[0]?.value as bigint,
      ),
    );
  }

  /** Sets the remaining lifetime of a key. Returns false if the key is missing. */
  expire(key: string, ttlMs: number, options: CallOptions = {}): Returned<M, boolean> {
    return this.#run(options, () =>
      write(
        (bind) => `${this.#in} EXPIRE ${bind(keyText(key))} ${bind(durationText(ttlMs))}`,
        hasRows,
      ),
    );
  }

  /** Returns whole milliseconds: Infinity without expiry, and undefined for a missing key. */
  ttl(key: string, options: CallOptions = {}): Returned<M, number | undefined> {
    // TTL returns an interval, whose text depends on the session.
    const text = (bind: Bind) =>
      `SELECT ceil(extract(epoch FROM expires_at - statement_timestamp()) * 1000) AS ms
       FROM ${quoteName(this.name)} WHERE key = ${bind(keyText(key))}`;
    return this.#run(options, () => ({
      ...read(text, ({ rows: [row] }) => row && Number(row.ms ?? Number.POSITIVE_INFINITY)),
      batches: [{ statements: this.#sql(text) }],
    }));
  }

  count(selection: KeySelection = {}): Returned<M, number> {
    return this.#run(selection, () =>
      read(
        (bind) => `${this.#in} SCAN ${selected(selection, bind)} | AGGREGATE COUNT() AS n`,
        ({ rows }) => Number(rows[0]?.n),
      ),
    );
  }

  /** Returns one page of the selected entries, in key order. */
  page(options: ScanOptions = {}): Returned<M, Page<Entry<T>>> {
    const { pageSize = PAGE_SIZE, cursor = null, reverse } = options;
    return this.#run(options, () =>
      read(
        (bind) => `${this.#in} SCAN ${selected(options, bind, reverse)}
          | LIMIT ${bind(positive("pageSize", pageSize))} | CURSOR ${bind(cursor)}`,
        ({ rows }) => ({
          items: rows.map(entry<T>),
          cursor: rows[pageSize - 1]?.cursor as string | undefined,
        }),
      ),
    );
  }

  /** Iterates over the selected entries in key order, with one request for each page. */
  scan(this: Keyspace<T>, options: ScanOptions = {}): AsyncGenerator<Entry<T>, void> {
    return allItems(options, (next) => this.page(next));
  }

  /** Creates an index for filters on a field. `unique` needs a keyspace on one shard. */
  createIndex(path: Path, options: IndexOptions & { unique?: boolean } = {}): Returned<M, void> {
    return this.#run(options, () => {
      const derived = derivedIndexName(this.name, options.unique ? "unique" : "btree", path);
      const name = indexName(options, derived, cortexqlName);
      const index = `${options.unique ? "UNIQUE " : ""}INDEX${name}`;
      const text = `CREATE ${index} ON ${cortexqlName(this.name)} ${cortexqlField(path)}`;
      return write(() => text, nothing);
    });
  }

  /** Returns the statements for SQL on this keyspace. SQL alone would not create the default. */
  #sql(text: (bind: Bind) => string): Statement[] {
    const create = statement(() => `${this.#in} SCAN ALL | LIMIT 0`);
    return this.name === DEFAULT_KEYSPACE ? [create, statement(text)] : [statement(text)];
  }
}

function entry<T>(row: Row): Entry<T> {
  return { key: row.key as string, value: (row.raw ?? row.value) as T };
}

function valueText(value: unknown, bind: Bind): string {
  if (value instanceof Uint8Array) return `BYTES ${bind(bytesText(value))}`;
  return `JSON ${bind(stringify(value))}`;
}

function putCondition(options: PutOptions<unknown>, bind: Bind): string {
  const { ifAbsent, ifValue } = options;
  if (ifValue === undefined) return ifAbsent || "ifValue" in options ? " IF ABSENT" : "";
  if (ifAbsent) throw invalid('"ifAbsent" and "ifValue" exclude each other');
  return ` IF VALUE ${valueText(ifValue, bind)}`;
}

function selected({ prefix, range, filter }: KeySelection, bind: Bind, reverse = false): string {
  if (prefix !== undefined && range) throw invalid('"prefix" and "range" exclude each other');
  let keys = "ALL";
  if (prefix !== undefined) keys = `PREFIX ${bind(keyText(prefix))}`;
  if (range !== undefined) keys = `RANGE ${bind(keyText(range[0]))} ${bind(keyText(range[1]))}`;
  return keys + (reverse ? " REVERSE" : "") + clause("| WHERE", filter, cortexql("key"), bind);
}
