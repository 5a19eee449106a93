// Shows the output of EXPLAIN (FORMAT JSON) as a tree.

import { h } from "./dom.js";
import { bytes, count, millis, plural } from "./format.js";
import { badge, bar } from "./widgets.js";

/** @import { Row } from "./api.js" */

/** Properties that are shown elsewhere, or not at all. */
const NOT_DETAILS =
  /^(Node Type|Stage|Plans|Shards?|Relation Name|Actual .*|Plan (Rows|Width)|(Startup|Total) Cost)$/;
const TIME = "Actual Total Time";
const BYTES = "Actual Bytes";

/** @param {Row} node @returns {Row[]} */
const flatten = (node) => [node, ...(node.Shards ?? []), ...(node.Plans ?? []).flatMap(flatten)];

/** @param {Row} node */
const details = (node) =>
  Object.entries(node)
    .filter(([name]) => !NOT_DETAILS.test(name))
    .map(([name, value]) =>
      h("span", "detail", `${name.toLowerCase()} `, h("code", {}, String(value))),
    );

/** @param {Row} explained One element of the array that EXPLAIN returns. */
export function planTree(explained) {
  const longest = Math.max(0, ...flatten(explained.Plan).map((it) => it[TIME] ?? 0));
  const largest = Math.max(1, ...flatten(explained.Plan).map((it) => it[BYTES] ?? 0));
  const isAnalyzed = "Execution Time" in explained;

  /** @param {Row} node */
  const figures = (node) =>
    h(
      "span",
      "measures",
      h("span", "muted", "Plan Rows" in node && `${count(node["Plan Rows"])} estimated`),
      isAnalyzed && [
        h("span", {}, "Actual Rows" in node && plural(node["Actual Rows"], "row")),
        h("span", {}, TIME in node ? millis(node[TIME]) : BYTES in node && bytes(node[BYTES])),
        TIME in node
          ? bar(node[TIME] / longest)
          : BYTES in node
            ? bar(node[BYTES] / largest)
            : h("span"),
      ],
    );

  /** @param {Row} node @param {boolean} inFragment @returns {HTMLElement} */
  function branch(node, inFragment) {
    const isFragment = node.Stage === "ShardFragment";
    /** @type {Row[]} */
    const shards = node.Shards ?? [];
    return h(
      "li",
      {},
      h(
        "div",
        "step",
        h(
          "div",
          {},
          h("b", {}, node.Stage ?? node["Node Type"]),
          node["Relation Name"] && badge(node["Relation Name"], "info"),
          details(node),
        ),
        figures(node),
      ),
      // The operators inside a fragment would repeat its list of shards, so theirs start closed.
      shards.length > 0 &&
        h(
          "details",
          { open: !inFragment || BYTES in node },
          h("summary", {}, plural(shards.length, "shard")),
          shards.map((it) =>
            h("div", "step per-shard", h("div", {}, `Shard ${it.Shard}`, details(it)), figures(it)),
          ),
        ),
      node.Plans &&
        h(
          "ul",
          {},
          node.Plans.map((/** @type {Row} */ child) => branch(child, inFragment || isFragment)),
        ),
    );
  }

  const summary = isAnalyzed
    ? `Planning took ${millis(explained["Planning Time"])}, and execution took ${millis(explained["Execution Time"])}.`
    : "The statement did not run. Row counts are estimates.";
  return h(
    "div",
    "scroll",
    h(
      "div",
      "plan",
      h("p", "muted", summary),
      h("ul", { "aria-label": "Plan" }, branch(explained.Plan, false)),
    ),
  );
}
