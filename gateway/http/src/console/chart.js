// A line chart of the most recent samples.

import { h, patch, svg } from "./dom.js";
import { clock } from "./format.js";
import { GAP_MS } from "./metrics.js";

/** @typedef {{time: number, values: (number | null)[]}} Point */

const SPAN_MIN_MS = 30_000;
const SPAN_MAX_MS = 600_000;

/** Returns a round limit of the axis that is at least `value`. @param {number} value */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}

/**
 * The legend shows the latest values, or the values under the pointer.
 * @param {string[]} names The series. @param {(value: number | null) => string} format
 */
export function chart(names, format) {
  /** @type {Point[]} */
  let live = [];
  /** Replaces the live points. @type {Point[] | null} */
  let history = null;
  /** The pointer's position in the plot, from 0 to 1. @type {number | null} */
  let pointer = null;
  const element = h("div", "chart");
  element.onpointermove = element.onpointerleave = (event) => {
    const box = element.querySelector(".plot")?.getBoundingClientRect();
    pointer = box && event.type === "pointermove" ? (event.clientX - box.left) / box.width : null;
    draw();
  };

  function draw() {
    const points = history ?? live;
    const end = points.at(-1)?.time ?? Date.now();
    const span = Math.max(SPAN_MIN_MS, end - (points[0]?.time ?? end));
    const top = ceiling(Math.max(0, ...points.flatMap((it) => it.values.map(Number))) || 1);
    const x = (/** @type {Point} */ point) => 1 - (end - point.time) / span;
    const distance = (/** @type {Point} */ point) => Math.abs(x(point) - (pointer ?? 1));
    const shown = [...points].sort((a, b) => distance(a) - distance(b)).at(0);

    const lines = names.map((_, series) => {
      /** Runs of points without a gap. @type {number[][][]} */
      const runs = [];
      points.forEach((point, n) => {
        const [value, before] = [point.values[series], points[n - 1]];
        if (value == null) return;
        if (before?.values[series] == null || point.time - before.time >= GAP_MS) runs.push([]);
        runs.at(-1)?.push([x(point) * 100, 100 - (value / top) * 100]);
      });
      const line = (/** @type {number[][]} */ run) => `M${run.join("L")}h0`;
      const area = (/** @type {number[][]} */ run) => `${line(run)}V100H${run[0][0]}z`;
      return svg(
        "g",
        { class: `series-${series}` },
        series === 0 && svg("path", { class: "area", d: runs.map(area).join("") }),
        svg("path", { class: "line", d: runs.map(line).join("") }),
      );
    });

    patch(
      element,
      h(
        "div",
        "legend",
        names.map((name, n) =>
          h("span", `series-${n}`, h("i"), name, " ", h("b", {}, format(shown?.values[n] ?? null))),
        ),
        h("time", {}, pointer !== null && shown && clock(shown.time)),
      ),
      h(
        "div",
        { class: "y-axis", "aria-hidden": "true" },
        [top, top / 2, 0].map((it) => h("span", {}, format(it))),
      ),
      svg(
        "svg",
        {
          class: "plot",
          viewBox: "0 0 100 100",
          preserveAspectRatio: "none",
          "aria-hidden": "true",
        },
        svg("path", { class: "rules", d: "M0 0h100M0 50h100M0 100h100" }),
        lines.reverse(),
        pointer !== null &&
          shown &&
          svg("path", { class: "cursor", d: `M${x(shown) * 100} 0v100` }),
      ),
      h(
        "div",
        { class: "x-axis", "aria-hidden": "true" },
        [1, 0.5, 0].map((it) => h("span", {}, clock(end - span * it))),
      ),
    );
  }

  return {
    element,
    /** @param {number} time @param {(number | null)[]} values */
    add(time, values) {
      live = live.filter((it) => time - it.time <= SPAN_MAX_MS);
      if (live.length || values.some((it) => it !== null)) live.push({ time, values });
      draw();
    },
    /** Shows stored points, or the live points again for `null`. @param {Point[] | null} points */
    show(points) {
      history = points;
      draw();
    },
  };
}
