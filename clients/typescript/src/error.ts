// The error of the client, and the effect of each failure on the database.

/** The effect of a failed call on the database. */
export type Outcome = "not_committed" | "partial" | "unknown";

export interface ErrorFields {
  code: string;
  message: string;
  outcome?: Outcome;
  detail?: string;
  hint?: string;
  position?: number;
  constraint?: string;
  index?: number;
  status?: number;
  completed?: number;
  cause?: unknown;
}

/** An error of the server, the connection or an argument. */
export class CortexError extends Error {
  override readonly name = "CortexError";
  /** The SQLSTATE, such as `23505`. */
  readonly code: string;
  /** Only after `not_committed` is every write safe to repeat. */
  readonly outcome: Outcome;
  declare readonly detail?: string;
  declare readonly hint?: string;
  /** The position in the statement, in characters from 1. */
  declare readonly position?: number;
  declare readonly constraint?: string;
  /** The failed operation of a transaction, counted from 0. */
  declare readonly index?: number;
  /** The HTTP status, if a response arrived. */
  declare readonly status?: number;
  /** The number of leading items that a batched write committed before it failed. */
  declare readonly completed?: number;

  constructor({ code, message, outcome = "not_committed", cause, ...rest }: ErrorFields) {
    super(message, cause === undefined ? undefined : { cause });
    this.code = code;
    this.outcome = outcome;
    Object.assign(this, Object.fromEntries(Object.entries(rest).filter(([, it]) => it != null)));
  }
}

/** Returns a copy of an error with other values for some fields. */
export function amended(error: CortexError, fields: Partial<ErrorFields>): CortexError {
  const { name: _, ...own } = error;
  return new CortexError({ ...own, message: error.message, cause: error.cause, ...fields });
}

/** Returns the outcome that an error of the server implies. See docs/errors.md. */
export function outcomeOf(code: string, isWrite: boolean): Outcome {
  if (code === "CX001") return "partial";
  // The session may have ended, or the server may have failed, during the commit.
  const isInterrupted = /^(08006|08007|57P01|57P02|XX000)$/.test(code);
  return code === "40003" || (isWrite && isInterrupted) ? "unknown" : "not_committed";
}

/** Returns the error for an argument that the client rejects before it sends a request. */
export function invalid(message: string): CortexError {
  return new CortexError({ code: "22023", message });
}

/** Returns the value if it is an integer above 0, and fails otherwise. */
export function positive(name: string, value: number): number {
  if (Number.isSafeInteger(value) && value > 0) return value;
  throw invalid(`"${name}" must be an integer above 0, but is ${String(value)}`);
}

/** Returns the value if it is an array, and fails otherwise. */
export function list<T>(name: string, value: readonly T[]): readonly T[] {
  if (Array.isArray(value)) return value;
  throw invalid(`"${name}" must be an array, but has type ${typeof value}`);
}

/** Returns the value if it is among the choices, and fails otherwise. */
export function oneOf<T extends string>(name: string, value: T, choices: readonly T[]): T {
  if (choices.includes(value)) return value;
  throw invalid(`"${name}" must be one of ${choices.join(", ")}, but is ${String(value)}`);
}
