// The entry point: a database whose operations run at once, with transactions and schema changes.

import type { Collection, Meta } from "./collection.js";
import { type CallOptions, type Command, type Run, read } from "./command.js";
import { Database } from "./database.js";
import { CortexError, positive } from "./error.js";
import { execute } from "./execute.js";
import { Http, type HttpOptions } from "./http.js";
import type { Json } from "./json.js";
import type { Keyspace } from "./keyspace.js";
import { retrying } from "./retry.js";
import * as schema from "./schema.js";
import {
  Recording,
  type Results,
  type Steps,
  type Transaction,
  type TransactionOptions,
} from "./transaction.js";

export interface ClientOptions extends HttpOptions {
  /** The number of attempts of a call that conflicts or finds the server busy. The default is 10. */
  maxAttempts?: number;
}

const ATTEMPTS_MAX = 10;

/** A client of the HTTP API. It keeps no session, so it needs no closing. */
export class CortexClient extends Database<"promise"> {
  readonly #http: Http;
  readonly #attemptsMax: number;
  readonly #run: Run<"promise">;

  constructor(options: ClientOptions = {}) {
    const attemptsMax = positive("maxAttempts", options.maxAttempts ?? ATTEMPTS_MAX);
    const http = new Http(options, attemptsMax);
    const run: Run<"promise"> = (call, build) => execute(http, attemptsMax, call, build);
    super(run);
    this.#http = http;
    this.#attemptsMax = attemptsMax;
    this.#run = run;
  }

  /**
   * Runs the operations that the callback calls on `tx` as one transaction, and returns the results
   * of the steps that it returns. Retries after 40001 and 40P01, never after CX001 or 40003.
   */
  async transaction<S extends Steps>(
    callback: (tx: Transaction) => S,
    options: TransactionOptions = {},
  ): Promise<Results<S>> {
    const { signal, isolation, maxAttempts = this.#attemptsMax } = options;
    const recording = new Recording(callback);
    const request = {
      work: { queries: recording.statements },
      isWrite: recording.isWrite,
      settings: {
        ...options.settings,
        ...(isolation && { default_transaction_isolation: isolation }),
      },
      signal,
    };
    const send = () => this.#http.send(request);
    try {
      const results = await retrying(send, positive("maxAttempts", maxAttempts), signal);
      return recording.decode(results) as Results<S>;
    } catch (error) {
      throw recording.located(error);
    }
  }

  async createKeyspace<T = Json | Uint8Array>(
    name: string,
    options: schema.KeyspaceOptions = {},
  ): Promise<Keyspace<T>> {
    await this.#run(options, () => schema.createKeyspace(name, options));
    return this.keyspace(name);
  }

  async createCollection<T = Meta>(
    name: string,
    options: schema.CollectionOptions,
  ): Promise<Collection<T>> {
    await this.#run(schema.withPlacement(options), () => schema.createCollection(name, options));
    return this.collection(name);
  }

  /** Drops a keyspace with its entries. Returns false if it does not exist. */
  dropKeyspace(name: string, options: CallOptions = {}): Promise<boolean> {
    return this.#drop(options, () => schema.dropKeyspace(name));
  }

  /** Drops a collection with its points. Returns false if it does not exist. */
  dropCollection(name: string, options: CallOptions = {}): Promise<boolean> {
    return this.#drop(options, () => schema.dropCollection(name));
  }

  /** Returns the names of the keyspaces. */
  listKeyspaces(options: CallOptions = {}): Promise<string[]> {
    return this.#names(options, "SHOW KEYSPACES", "keyspace");
  }

  /** Returns the names of the collections. */
  listCollections(options: CallOptions = {}): Promise<string[]> {
    return this.#names(options, "SHOW COLLECTIONS", "collection");
  }

  async #drop(options: CallOptions, build: () => Command<void>): Promise<boolean> {
    try {
      await this.#run(options, build);
      return true;
    } catch (error) {
      if (error instanceof CortexError && error.code === "42P01") return false;
      throw error;
    }
  }

  #names(options: CallOptions, text: string, column: string): Promise<string[]> {
    return this.#run(options, () =>
      read(
        () => text,
        ({ rows }) => rows.map((row) => row[column] as string),
      ),
    );
  }
}
