// The operations on a collection of vectors.

import {
  type CallOptions,
  type IndexOptions,
  indexName,
  type Mode,
  nothing,
  type Returned,
  type Run,
  read,
  totalRowCount,
  write,
} from "./command.js";
import { invalid, list, positive } from "./error.js";
import { COLLECTION_SQL, clause, cortexql, type Where } from "./filter.js";
import { derivedIndexName, type IndexKind } from "./index-name.js";
import { type Json, stringify } from "./json.js";
import { allItems, PAGE_SIZE, type Page, type PageOptions } from "./page.js";
import {
  cortexqlField,
  cortexqlName,
  metaField,
  metaText,
  type Path,
  quoteName,
  sqlString,
} from "./quote.js";
import { type Bind, batches, lastOfEachKey, statement } from "./statement.js";
import { keyText, type Vector, vectorText } from "./values.js";

/** The type of `meta` in a collection without a declared type. */
export type Meta = Record<string, Json> | null;

/** A point to store. `meta` is optional if its type allows null. */
export type NewPoint<T> = { id: string; vector: Vector } & (null extends T
  ? { meta?: T }
  : { meta: T });

export interface Point<T> {
  id: string;
  vector: number[];
  meta: T;
}

export interface Neighbor<T> {
  id: string;
  /** The distance by the metric of the collection. Smaller is nearer. */
  distance: number;
  meta: T;
  /** Present with `withVector`. */
  vector?: number[];
}

export interface HybridMatch<T> {
  id: string;
  /** The reciprocal rank fusion of both searches. Larger is better. */
  score: number;
  meta: T;
}

export interface SearchOptions extends CallOptions {
  vector: Vector;
  /** The number of results. The default is 10. */
  limit?: number;
  /** Applies before the search, so the result has `limit` points if that many match. */
  filter?: Where;
  withVector?: boolean;
}

export interface HybridSearchOptions extends Omit<SearchOptions, "withVector"> {
  text: string;
  /** The field of `meta` that has a text index. */
  textField: Path;
}

const SEARCH_LIMIT = 10;
const POINT_COLUMNS = "id, embedding AS vector, meta";

/** A collection whose points have metadata of the type `T`. */
export class Collection<T = Meta, M extends Mode = "promise"> {
  readonly name: string;
  readonly #run: Run<M>;
  readonly #table: string;

  constructor(name: string, run: Run<M>) {
    this.name = name;
    this.#run = run;
    this.#table = quoteName(name);
  }

  /** Stores any number of points, in batches. The last point of a repeated ID wins. */
  upsert(points: readonly NewPoint<T>[], options: CallOptions = {}): Returned<M, void> {
    return this.#run(options, () => {
      const encoded = list("points", points).map(
        ({ id, vector, meta }) =>
          [keyText(id), vectorText(vector), meta == null ? null : stringify(meta)] as const,
      );
      const insert = (part: typeof encoded) =>
        statement((bind) => {
          const rows = lastOfEachKey(part).map((row) => `(${row.map(bind).join(",")})`);
          return `INSERT INTO ${this.#table} (id, embedding, meta) VALUES ${rows.join(",")}
            ON CONFLICT (id) DO UPDATE SET embedding = excluded.embedding, meta = excluded.meta`;
        });
      return { batches: batches(encoded, (it) => [insert(it)]), isWrite: true, decode: nothing };
    });
  }

  /** Returns a point, or undefined if the ID is missing. */
  get(id: string, options: CallOptions = {}): Returned<M, Point<T> | undefined> {
    return this.#run(options, () =>
      read(
        (bind) => `SELECT ${POINT_COLUMNS} FROM ${this.#table} WHERE id = ${bind(keyText(id))}`,
        ({ rows }) => rows[0] as Point<T> | undefined,
      ),
    );
  }

  /** Returns the point of each ID, in the order of `ids`. */
  getMany(
    ids: readonly string[],
    options: CallOptions = {},
  ): Returned<M, (Point<T> | undefined)[]> {
    return this.#run(options, () => {
      const wanted = list("ids", ids).map(keyText);
      return {
        batches: this.#byId(`SELECT ${POINT_COLUMNS}`, wanted),
        isWrite: false,
        decode(results) {
          const points = new Map(results.flatMap((it) => it.rows).map((row) => [row.id, row]));
          return wanted.map((id) => points.get(id) as Point<T> | undefined);
        },
      };
    });
  }

  /** Deletes points by ID, and returns the number that existed. */
  delete(ids: readonly string[], options: CallOptions = {}): Returned<M, number> {
    return this.#run(options, () => ({
      batches: this.#byId("DELETE", list("ids", ids).map(keyText)),
      isWrite: true,
      decode: totalRowCount,
    }));
  }

  /** Deletes the points that match, and returns their number. */
  deleteWhere(options: CallOptions & { filter: Where }): Returned<M, number> {
    return this.#run(options, () => {
      if (options.filter === undefined) throw invalid('deleteWhere needs "filter"');
      const text = (bind: Bind) => `DELETE ${this.#from(options.filter, bind)}`;
      return write(text, (result) => result.rowCount);
    });
  }

  count(options: CallOptions & { filter?: Where } = {}): Returned<M, number> {
    return this.#run(options, () =>
      read(
        (bind) => `SELECT count(*) AS n ${this.#from(options.filter, bind)}`,
        ({ rows }) => Number(rows[0]?.n),
      ),
    );
  }

  /** Returns the points nearest to a vector, nearest first. */
  search(options: SearchOptions): Returned<M, Neighbor<T>[]> {
    const project = options.withVector ? " | PROJECT id, distance, meta, embedding AS vector" : "";
    return this.#run(options, () =>
      read(
        (bind) => this.#search(options, "", bind) + project,
        ({ rows }) => rows as unknown as Neighbor<T>[],
      ),
    );
  }

  /** Fuses a vector search and a BM25 search, best first. It needs `createTextIndex`. */
  hybridSearch(options: HybridSearchOptions): Returned<M, HybridMatch<T>[]> {
    const { text, textField } = options;
    return this.#run(options, () =>
      read(
        (bind) => this.#search(options, ` TEXT ${bind(text)} IN ${cortexqlField(textField)}`, bind),
        ({ rows }) => rows as unknown as HybridMatch<T>[],
      ),
    );
  }

  /** Returns one page of the points that match, in the order of their IDs. */
  page(options: PageOptions = {}): Returned<M, Page<Point<T>>> {
    const { filter, pageSize = PAGE_SIZE, cursor } = options;
    const text = (bind: Bind) => {
      const after = cursor === undefined ? "true" : `id > ${bind(keyText(cursor))}`;
      return `SELECT ${POINT_COLUMNS} FROM ${this.#table}
        WHERE ${after}${clause("AND", filter, COLLECTION_SQL, bind)}
        ORDER BY id LIMIT ${bind(positive("pageSize", pageSize))}`;
    };
    return this.#run(options, () =>
      read(text, ({ rows }) => {
        const items = rows as unknown as Point<T>[];
        return { items, cursor: items[pageSize - 1]?.id };
      }),
    );
  }

  /** Iterates over the points that match, with one request for each page. */
  scan(this: Collection<T>, options: PageOptions = {}): AsyncGenerator<Point<T>, void> {
    return allItems(options, (next) => this.page(next));
  }

  /** Creates an index for filters on a field of `meta`. */
  createIndex(path: Path, options: IndexOptions = {}): Returned<M, void> {
    return this.#createIndex(options, "btree", path, () => `(${metaField(path)})`);
  }

  /** Creates the BM25 index that `hybridSearch` needs. The default language is `english`. */
  createTextIndex(
    path: Path,
    options: IndexOptions & { language?: string } = {},
  ): Returned<M, void> {
    const { language = "english" } = options;
    return this.#createIndex(
      options,
      "bm25",
      path,
      () => `USING bm25 (${metaText(path)}) WITH (text_config = ${sqlString(language)})`,
    );
  }

  #createIndex(
    options: IndexOptions,
    kind: IndexKind,
    path: Path,
    definition: () => string,
  ): Returned<M, void> {
    return this.#run(options, () => {
      const name = indexName(options, derivedIndexName(this.name, kind, path), quoteName);
      const text = `CREATE INDEX${name} ON ${this.#table} ${definition()}`;
      return write(() => text, nothing);
    });
  }

  #byId(verb: string, ids: string[]) {
    return batches(ids, (part) => [
      statement((bind) => `${verb} FROM ${this.#table} WHERE id IN (${part.map(bind).join(",")})`),
    ]);
  }

  #from(filter: Where | undefined, bind: Bind): string {
    return `FROM ${this.#table}${clause("WHERE", filter, COLLECTION_SQL, bind)}`;
  }

  #search(options: SearchOptions, textSearch: string, bind: Bind): string {
    const { vector, limit = SEARCH_LIMIT, filter } = options;
    return `VSEARCH ${cortexqlName(this.name)} VECTOR(${bind(vectorText(vector))})${textSearch}
      TOPK ${bind(positive("limit", limit))}${clause("FILTER", filter, cortexql("id"), bind)}`;
  }
}
