// The operations that a client and a transaction have in common.

import { Collection, type Meta } from "./collection.js";
import type { CallOptions, Mode, Returned, Run } from "./command.js";
import { invalid, list } from "./error.js";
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
    return this.#run(options, () => {
      if (typeof text !== "string") throw invalid("a query must be a string");
      const encoded = list("params", params).map(encodeParameter);
      return {
        batches: [{ statements: [{ query: text, params: encoded }] }],
        isWrite: true,
        mayCommitEarly: true,
        hasCommit: hasCommit(text),
        decode: ([result]) => result as Result<R>,
      };
    });
  }
}

/** True if the SQL may contain COMMIT, its synonym END, or CALL. A word in a string also counts. */
function hasCommit(text: string): boolean {
  // Only an END that stands alone counts, because END also closes CASE and blocks of PL/pgSQL.
  const end = /(;|\*\/)\s*end\s*(;|$|\/\*|(work|transaction|and)\b)/i;
  const withoutComments = text.replace(/(--|#).*/g, "");
  return /\b(commit|call)\b/i.test(text) || end.test(text) || end.test(withoutComments);
}
