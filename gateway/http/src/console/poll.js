// Refreshes the panels of the visible page.

import { ApiError } from "./api.js";
import { h, patch } from "./dom.js";
import { empty, unavailable } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/**
 * @typedef {{element: HTMLElement, due: number, isBusy: boolean, refresh: () => Promise<void>}} Panel
 */
/**
 * @typedef {{element: HTMLElement, panels?: Panel[], show?: () => void, edit?: (text: string) => void}} Page
 */

const INTERVAL_MS = 2000;
/** Privileges rarely change, and each denied statement counts as an error on the server. */
const DENIED_INTERVAL_MS = 30_000;

/**
 * Creates an element that shows the result of `render`, or the reason for its failure.
 * @param {() => Promise<Child>} render @param {number} intervalMs @returns {Panel}
 */
export function panel(render, intervalMs = INTERVAL_MS) {
  const [message, content] = [h("div", "message"), h("div", "stack", empty("Loading…"))];
  let [latest, hasData] = [0, false];
  const self = { element: h("div", "panel", message, content), due: 0, isBusy: false, refresh };
  async function refresh() {
    const request = ++latest;
    Object.assign(self, { isBusy: true, due: performance.now() + intervalMs });
    try {
      const children = await render();
      if (request !== latest) return;
      patch(content, children);
      patch(message);
      hasData = true;
      content.classList.remove("stale");
    } catch (error) {
      if (request !== latest) return;
      const isDenied = error instanceof ApiError && error.report.code === "42501";
      if (isDenied) self.due = performance.now() + DENIED_INTERVAL_MS;
      if (isDenied || !hasData) patch(content);
      patch(message, unavailable(error));
      content.classList.add("stale");
    }
    self.isBusy = false;
  }
  return self;
}

/** Refreshes the panels that are due, unless the tab is hidden. @param {Panel[]} panels */
export function poll(panels) {
  if (document.hidden) return;
  for (const it of panels) if (!it.isBusy && performance.now() >= it.due) it.refresh();
}
