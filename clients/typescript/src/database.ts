// The operations that a client and a transaction have in common.

import { Collection, type Meta } from "./collection.js";
import type { CallOptions, Mode, Returned, Run } from "./command.js";
import type { Json } from "./json.js";
import { DEFAULT_KEYSPACE, Keyspace } from "./keyspace.js";
import { encodeParameter, type Parameter, type Result, type Row } from "./values.js";

export class Database<M extends Mode> {
  readonly #run: Run<M>;

  constructor(run: Run<M>) {
    this.#run = run;
  }

  /** Returns a handle without sending a request. The default keyspace is `kv`. */
  keyspace<T = Json | Uint8Array>(name: string = DEFAULT_KEYSPACE): Keyspace<T, M> {
    return new Keyspace(name, this.#run);
  }

  /** Returns a handle without sending a request. */
  collection<T = Meta>(name: string): Collection<T, M> {
    return new Collection(name, this.#run);
  }

  /** Runs SQL or CortexQL. A script returns the result of its last statement. */
  query<R = Row>(
    text: string,
    params: readonly Parameter[] = [],
    options: CallOptions = {},
  ): Returned<M, Result<R>> {
    return this.#run(options, () => ({
      batches: [{ statements: [{ query: text, params: params.map(encodeParameter) }] }],
      isWrite: true,
      mayCommitEarly: true,
      decode: ([result]) => result as Result<R>,
    }));
  }
}
