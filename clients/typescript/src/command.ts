// An operation as data, so that the same method can run at once or join a transaction.

import type { Settings } from "./http.js";
import { type Batch, type Bind, statement } from "./statement.js";
import type { Result } from "./values.js";

export interface CallOptions {
  /** Cancels the call. A write that was already sent then fails with 40003. */
  signal?: AbortSignal;
  /** Settings for this call, such as `{ "hnsw.ef_search": 200 }`. */
  settings?: Settings;
}

export interface IndexOptions extends CallOptions {
  /** The default derives from the definition, so that a repeated call has no effect. */
  name?: string;
  /** Keeps an existing index that has this `name`. */
  ifNotExists?: boolean;
}

export interface Command<T> {
  batches: Batch[];
  isWrite: boolean;
  /** True for the caller's SQL, which may commit some work before a conflict. */
  mayCommitEarly?: boolean;
  /** True if that SQL has a statement that can commit, so an error may follow a commit. */
  hasCommit?: boolean;
  /** Converts the last result of each batch. */
  decode(results: Result[]): T;
}

declare const RESULT: unique symbol;

/** An operation of a transaction. Return it from the callback to receive its result. */
export interface Step<T> {
  readonly [RESULT]: T;
}

/** The kind of value that operations return: a promise, or a step of a transaction. */
export type Mode = "promise" | "step";
export type Returned<M extends Mode, T> = M extends "promise" ? Promise<T> : Step<T>;

/** Builds a command and runs it. An invalid argument rejects the promise instead of throwing. */
export type Run<M extends Mode> = <T>(
  options: CallOptions,
  build: () => Command<T>,
) => Returned<M, T>;

export function read<T>(text: (bind: Bind) => string, decode: (result: Result) => T): Command<T> {
  return {
    batches: [{ statements: [statement(text)] }],
    isWrite: false,
    decode: ([result]) => decode(result as Result),
  };
}

export function write<T>(text: (bind: Bind) => string, decode: (result: Result) => T): Command<T> {
  return { ...read(text, decode), isWrite: true };
}

export function nothing(): void {}

export function hasRows(result: Result): boolean {
  return result.rowCount > 0;
}

export function totalRowCount(results: Result[]): number {
  return results.reduce((sum, result) => sum + result.rowCount, 0);
}

/** Returns the words between CREATE INDEX and ON. */
export function indexName(
  { name, ifNotExists }: IndexOptions,
  derived: string,
  quote: (name: string) => string,
): string {
  return `${ifNotExists || name === undefined ? " IF NOT EXISTS" : ""} ${quote(name ?? derived)}`;
}
