// Repeats a request that the server has rolled back because of a conflict.

import { CortexError } from "./error.js";

/** Serialization failure and deadlock. Both commit nothing, unlike CX001 and 40003. */
const CONFLICTS = ["40001", "40P01"];

const PAUSE_MS_FIRST = 10;
const PAUSE_MS_MAX = 1000;

export async function retrying<T>(
  attempt: () => Promise<T>,
  attemptsMax: number,
  signal?: AbortSignal,
): Promise<T> {
  for (let nAttempts = 1; ; nAttempts++) {
    try {
      return await attempt();
    } catch (error) {
      const isConflict = error instanceof CortexError && CONFLICTS.includes(error.code);
      if (!isConflict || nAttempts >= attemptsMax) throw error;
    }
    // A random pause keeps the conflicting transactions from meeting again.
    const ms = Math.min(PAUSE_MS_FIRST * 2 ** (nAttempts - 1), PAUSE_MS_MAX);
    await pause((ms * (1 + Math.random())) / 2, signal);
  }
}

/** Waits, or rejects with the reason of the signal. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const abort = () => {
      clearTimeout(timer);
      reject(signal?.reason);
    };
    const timer = setTimeout(() => {
      signal?.removeEventListener("abort", abort);
      resolve();
    }, ms);
    signal?.addEventListener("abort", abort, { once: true });
  });
}
