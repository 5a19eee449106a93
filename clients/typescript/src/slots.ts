// Limits the number of concurrent requests, because `fetch` opens a connection for each.

export class Slots {
  #nFree: number;
  /** The waiting requests, oldest first. */
  readonly #waiting = new Set<() => void>();

  constructor(nSlots: number) {
    this.#nFree = nSlots;
  }

  /** Runs the work once a slot is free. An abort during the wait rejects with its reason. */
  async run<T>(work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    signal?.throwIfAborted();
    if (this.#nFree > 0) this.#nFree--;
    else await this.#wait(signal);
    try {
      return await work();
    } finally {
      const [next] = this.#waiting;
      if (next) next();
      else this.#nFree++;
    }
  }

  #wait(signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const end = () => {
        this.#waiting.delete(end);
        signal?.removeEventListener("abort", abort);
        resolve();
      };
      const abort = () => {
        this.#waiting.delete(end);
        reject(signal?.reason);
      };
      this.#waiting.add(end);
      signal?.addEventListener("abort", abort, { once: true });
    });
  }
}
