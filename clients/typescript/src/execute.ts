// Runs a command outside a transaction, with one request for each batch.

import type { CallOptions, Command } from "./command.js";
import { amended, CortexError } from "./error.js";
import type { Http } from "./http.js";
import { retrying } from "./retry.js";
import type { Result } from "./values.js";

/** The result of a script that has no statement. */
const EMPTY: Result = { rows: [], columns: [], command: "", rowCount: 0 };

export async function execute<T>(
  http: Http,
  attemptsMax: number,
  { signal, settings }: CallOptions,
  build: () => Command<T>,
): Promise<T> {
  const { batches, isWrite, mayCommitEarly, hasCommit, decode } = build();
  const results: Result[] = [];
  let completed = 0;
  for (const { statements, nItems } of batches) {
    const [first, second] = statements;
    const work = first && !second ? first : { queries: statements };
    const send = () => http.send({ work, isWrite, settings, signal });
    try {
      const replies = await retrying(send, mayCommitEarly ? 1 : attemptsMax, signal);
      results.push(replies.at(-1) ?? EMPTY);
    } catch (error) {
      if (hasCommit) throw afterPossibleCommit(error);
      throw isWrite && nItems !== undefined ? withProgress(error, completed) : error;
    }
    completed += nItems ?? 0;
  }
  return decode(results);
}

/** Marks the outcome as unknown, because the server does not report which statement has failed. */
function afterPossibleCommit(error: unknown): unknown {
  if (!(error instanceof CortexError) || error.outcome !== "not_committed") return error;
  // These errors of the client, the connection and the login precede the first statement.
  const hasNotRun = error.status === undefined || /^(08004|28...|3D000|53300)$/.test(error.code);
  return hasNotRun ? error : amended(error, { outcome: "unknown" });
}

/** Adds the effect of the earlier batches to the error of a write. */
function withProgress(error: unknown, completed: number): unknown {
  if (error instanceof CortexError) {
    const isPartial = completed > 0 && error.outcome === "not_committed";
    return amended(error, { completed, outcome: isPartial ? "partial" : error.outcome });
  }
  if (completed === 0) return error;
  const message = `could not finish the write: it was canceled after ${completed} items`;
  return new CortexError({ code: "57014", message, outcome: "partial", completed, cause: error });
}
