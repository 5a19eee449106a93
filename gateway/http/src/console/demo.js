// The failover demonstration of `cortexdb demo`.

import { ApiError, call } from "./api.js";
import { chart } from "./chart.js";
import { h, replace } from "./dom.js";
import { count, rate, seconds } from "./format.js";
import { GAP_MS } from "./metrics.js";
import { panel } from "./poll.js";
import { button, card, failure, icon, openInEditor, stat } from "./widgets.js";

/** @import { Row } from "./api.js" */

/** @type {Promise<boolean> | undefined} */
let probe;

export function isDemo() {
  probe ??= call("/v1/demo").then(
    () => true,
    (error) => {
      if (!(error instanceof ApiError && error.status === 404)) probe = undefined;
      return false;
    },
  );
  return probe;
}

/** @param {Row | null} killed */
function timeline(killed) {
  const hasLeader = killed?.failover_seconds != null;
  const steps = [
    [
      killed,
      killed
        ? `Killed node ${killed.name}, the leader of shard ${killed.shard}`
        : "The leader's process is killed",
    ],
    [
      hasLeader,
      hasLeader
        ? `The failover took ${seconds(killed?.failover_seconds)}`
        : "A follower becomes the leader",
    ],
    [
      killed?.is_restarted,
      killed?.is_restarted ? `Node ${killed.name} restarted` : "The process restarts after 10 s",
    ],
  ];
  const current = killed ? steps.findIndex(([isDone]) => !isDone) : -1;
  return h(
    "ol",
    { class: "timeline", "aria-live": "polite" },
    steps.map(([isDone, text], n) =>
      h("li", isDone ? "done" : n === current ? "current" : "", text),
    ),
  );
}

export function demoCard() {
  const writes = chart(["Acknowledged writes per second"], rate);
  const problem = h("div", { role: "alert" });
  const queries = h("div", "chips");
  let previous = { time: 0, acknowledged: 0 };
  // The `disabled` attribute would drop the keyboard focus.
  const kill = button(
    [icon("bolt"), "Kill a leader"],
    async () => {
      if (kill.ariaDisabled === "true") return;
      kill.ariaDisabled = "true";
      replace(problem);
      await call("/v1/demo/kill-leader", {}).catch((error) => replace(problem, failure(error)));
      status.refresh();
    },
    { class: "danger" },
  );

  const status = panel(async () => {
    const { acknowledged, verified, lost, retried, killed, examples } = await call("/v1/demo");
    if (!queries.hasChildNodes()) {
      for (const { title, sql } of examples) queries.append(button(title, () => openInEditor(sql)));
    }
    const time = Date.now();
    const elapsed = time - previous.time;
    if (elapsed > 1000) {
      writes.add(time, [
        elapsed < GAP_MS
          ? (Math.max(0, acknowledged - previous.acknowledged) * 1000) / elapsed
          : null,
      ]);
      previous = { time, acknowledged };
    }
    kill.ariaDisabled = String(!!killed && !killed.is_restarted);
    return [
      h(
        "div",
        "counters",
        stat("Acknowledged", count(acknowledged)),
        stat("Verified", count(verified)),
        stat("Retried", count(retried)),
        stat("Lost", count(lost), "", Number(lost) ? "critical" : "good"),
      ),
      timeline(killed),
    ];
  });
  const summary = h(
    "p",
    "muted",
    "A client writes continuously, and verifies each acknowledged write.",
  );
  const element = card(
    "Failover demo",
    h("div", "demo", h("div", "stack", summary, status.element, problem, queries), writes.element),
    kill,
  );
  return { element, status };
}
