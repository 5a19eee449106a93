// Collects the operations of a transaction, because the HTTP API runs it as one request.

import type { CallOptions, Command, Step } from "./command.js";
import { Database } from "./database.js";
import { amended, CortexError, invalid } from "./error.js";
import type { Statement } from "./statement.js";
import type { Result } from "./values.js";

/** The argument of a transaction's callback. Its operations return steps instead of promises. */
export type Transaction = Database<"step">;

export interface TransactionOptions extends CallOptions {
  /** The default is that of the session, usually `read committed`. */
  isolation?: "read committed" | "repeatable read" | "serializable";
  /** Replaces the client's `maxAttempts`. */
  maxAttempts?: number;
}

/** The result of a transaction whose callback returns `S`: a step, a list of steps, or nothing. */
export type Results<S> =
  S extends Step<infer T>
    ? T
    : S extends readonly Step<unknown>[]
      ? { -readonly [I in keyof S]: S[I] extends Step<infer T> ? T : never }
      : undefined;

// biome-ignore lint/suspicious/noConfusingVoidType: a callback without `return` has this type.
export type Steps = Step<unknown> | readonly Step<unknown>[] | readonly [] | void;

/** The recorded operations of one transaction. */
export class Recording {
  readonly statements: Statement[] = [];
  /** The operations in order, each with the position after the statements of each batch. */
  readonly #steps = new Map<unknown, { command: Command<unknown>; ends: number[] }>();
  readonly #returned: unknown;
  #isOpen = true;

  constructor(callback: (tx: Transaction) => Steps) {
    try {
      this.#returned = callback(
        new Database<"step">((options, build) => this.#add(options, build)),
      );
    } finally {
      this.#isOpen = false;
    }
    if (this.#returned instanceof Promise) {
      // The rest of the callback fails in `#add`, and the caller receives the error below.
      this.#returned.catch(() => {});
      throw invalid("the callback of a transaction cannot be async: it only lists the operations");
    }
    if (
      this.#returned !== undefined &&
      ![this.#returned].flat().every((it) => this.#steps.has(it))
    ) {
      throw invalid("the callback of a transaction can return only operations of its argument");
    }
  }

  get isWrite(): boolean {
    return [...this.#steps.values()].some(({ command }) => command.isWrite);
  }

  /** Returns the callback's return value, with the result of each step in its place. */
  decode(results: Result[]): unknown {
    const decode = (step: unknown) => {
      const found = this.#steps.get(step);
      return found?.command.decode(found.ends.map((end) => results[end - 1] as Result));
    };
    return Array.isArray(this.#returned) ? this.#returned.map(decode) : decode(this.#returned);
  }

  /** Converts the `index` of an error from a statement to the caller's operation. */
  located(error: unknown): unknown {
    if (!(error instanceof CortexError) || error.index === undefined) return error;
    const failed = error.index;
    const index = [...this.#steps.values()].findIndex(({ ends }) => ends.some((it) => it > failed));
    return amended(error, { index });
  }

  #add<T>({ signal, settings }: CallOptions, build: () => Command<T>): Step<T> {
    if (!this.#isOpen) throw invalid("could not add an operation: the callback has returned");
    if (signal || settings) throw invalid('pass "signal" and "settings" to the whole transaction');
    const command = build();
    const ends = command.batches.map((batch) => this.statements.push(...batch.statements));
    const step = {} as Step<T>;
    this.#steps.set(step, { command, ends });
    return step;
  }
}
