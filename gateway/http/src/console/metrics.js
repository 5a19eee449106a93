// Reads cortex.metrics, and derives rates and percentiles from consecutive samples.

import { sql } from "./api.js";

/** @import { Row } from "./api.js" */

/** Samples that are further apart give no rates, for example after the tab was hidden. */
export const GAP_MS = 20_000;

/** @param {Row} row */
const seriesOf = (row) => `${row.name} ${JSON.stringify(row.labels)}`;

/** Returns a function that takes a sample, and compares it with the previous sample. */
export function sampler() {
  let previous = { time: 0, values: new Map() };
  return async () => {
    const rows = await sql("SELECT name, labels, value FROM cortex.metrics");
    const before = previous;
    const time = Date.now();
    previous = { time, values: new Map(rows.map((row) => [seriesOf(row), row.value])) };
    const hasRates = time - before.time < GAP_MS;

    /** @param {string} name @param {Record<string, string>} labels */
    const select = (name, labels = {}) =>
      rows.filter(
        (row) =>
          row.name === name && Object.entries(labels).every(([k, v]) => row.labels?.[k] === v),
      );

    /** @param {Row} row */
    const increase = (row) => {
      // A shard that was unreachable returns with its whole count, which is not an increase.
      const old = before.values.get(seriesOf(row)) ?? (row.labels?.shard ? row.value : 0);
      // A smaller value means that the counter has restarted.
      return row.value >= old ? row.value - old : row.value;
    };

    return {
      time,
      select,
      /**
       * Returns the sum of the matching series.
       * @param {string} name @param {Record<string, string>} [labels]
       */
      value(name, labels) {
        const found = select(name, labels);
        return found.length ? found.reduce((sum, row) => sum + row.value, 0) : null;
      },
      /**
       * Returns their increase per second.
       * @param {string} name @param {Record<string, string>} [labels]
       */
      rate(name, labels) {
        const total = select(name, labels).reduce((sum, row) => sum + increase(row), 0);
        return hasRates ? (total * 1000) / (time - before.time) : null;
      },
      /**
       * Returns a quantile of the statement duration, interpolated in its bucket.
       * @param {number} q
       */
      latency(q) {
        const buckets = select("cortexdb_statement_duration_seconds_bucket")
          .map((row) => ({
            limit: Number(row.labels.le.replace("Inf", "Infinity")),
            count: increase(row),
          }))
          .sort((a, b) => a.limit - b.limit);
        const rank = q * (buckets.at(-1)?.count ?? 0);
        if (!hasRates || !rank) return null;
        const index = buckets.findIndex((bucket) => bucket.count >= rank);
        const [low, high] = [buckets[index - 1] ?? { limit: 0, count: 0 }, buckets[index]];
        if (high.limit === Infinity) return low.limit;
        return (
          low.limit + ((high.limit - low.limit) * (rank - low.count)) / (high.count - low.count)
        );
      },
    };
  };
}

/** @typedef {Awaited<ReturnType<ReturnType<typeof sampler>>>} Sample */
