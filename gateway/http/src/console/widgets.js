// Small components that several pages use.

import { ApiError, login, quote, sql } from "./api.js";
import { byId, h, svg } from "./dom.js";
import { highlight } from "./syntax.js";

/** @import { Child, Props } from "./dom.js" */
/** @import { Row } from "./api.js" */
/** @typedef {"good" | "warning" | "critical" | "info" | "neutral"} Tone */

const CIRCLE = "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0";
const ICONS = {
  overview: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
  cluster: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3",
  query: "M3 5h18v14H3zM7 10l3 2.5L7 15M13 15h4",
  statements: "M4 6h16M4 12h11M4 18h6",
  activity: "M3 12h4l3-8 4 16 3-8h4",
  vectors: "M4 20 19 5M13 5h6v6M4 20V9M4 20h11",
  tables: "M3 5h18v14H3zM3 10h18M3 14.5h18M9 10v9",
  good: `${CIRCLE}M8 12.5l3 3 5-6`,
  info: `${CIRCLE}M12 11v5M12 8v.01`,
  neutral: `${CIRCLE}M12 11v5M12 8v.01`,
  warning: "M12 4 2.5 20h19zM12 10v4M12 17v.01",
  critical: `${CIRCLE}M9 9l6 6M15 9l-6 6`,
  theme: `${CIRCLE}M12 3v18M12 9l5-4M12 15l8-6.5M12 20.5l9-7.5`,
  keyboard: "M2 6h20v12H2zM6 10h.01M10 10h.01M14 10h.01M18 10h.01M8 14h8",
  user: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c0-8 16-8 16 0",
  play: "M7 4v16l13-8z",
  pause: "M8 5v14M16 5v14",
  leader: "M4 18h16l1-11-5 4-4-6-4 6-5-4z",
  follower: "M9 9h11v11H9zM5 15H4V4h11v1",
  bolt: "M13 2 4 14h7l-1 8 9-12h-7z",
};

/** @param {keyof typeof ICONS} name */
export const icon = (name) =>
  svg(
    "svg",
    { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" },
    svg("path", { d: ICONS[name] }),
  );

/** @param {Child} label @param {() => unknown} onclick @param {Props} props */
export const button = (label, onclick, props = {}) =>
  h("button", { type: "button", onclick, ...props }, label);

/** @param {string} label @param {HTMLElement} control */
export const field = (label, control) => h("label", "field", h("span", {}, label), control);

/** @param {Child} text @param {Tone} tone */
export const badge = (text, tone = "neutral") => h("span", `badge ${tone}`, text);

/** @param {Child[]} text */
export const empty = (...text) => h("p", "empty", ...text);

/** @param {string} title @param {string} summary @param {Child[]} actions */
export const heading = (title, summary, ...actions) =>
  h(
    "div",
    "heading",
    h("div", {}, h("h1", {}, title), h("p", {}, summary)),
    h("div", "actions", ...actions),
  );

/** @param {string} title @param {Child} body @param {Child[]} actions */
export const card = (title, body, ...actions) =>
  h(
    "section",
    { class: "card", "aria-label": title },
    h("header", {}, h("h2", {}, title), h("div", "actions", ...actions)),
    body,
  );

/** @param {string} label @param {Child} value @param {Child} [remark] */
export const stat = (label, value, remark, tone = "") =>
  h("div", `stat ${tone}`, h("span", {}, label), h("strong", {}, value), h("small", {}, remark));

/** A decorative bar. The value must also be shown as text. @param {number} share From 0 to 1. */
export const bar = (share) =>
  h(
    "span",
    "bar",
    h("span", { style: { width: `${Math.min(1, Math.max(0, share || 0)) * 100}%` } }),
  );

/** @param {Tone} tone @param {Child} title @param {Child[]} body */
export const note = (tone, title, ...body) =>
  h("div", `note ${tone}`, icon(tone), h("div", {}, h("strong", {}, title), ...body));

/**
 * @param {[Child, (row: Row) => Child, string?][]} columns The heading, content and class of each.
 * @param {Row[]} rows @param {(row: Row) => unknown} key
 */
export function table(columns, rows, key) {
  const cells = (/** @type {Row} */ row) =>
    columns.map(([, cell, kind]) => h("td", { class: kind }, cell(row)));
  return h(
    "div",
    "scroll",
    h(
      "table",
      {},
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          columns.map(([title, , kind]) => h("th", { scope: "col", class: kind }, title)),
        ),
      ),
      h(
        "tbody",
        {},
        rows.map((row) => h("tr", { "data-key": key(row) }, cells(row))),
      ),
    ),
  );
}

/** Shows a message briefly. @param {string} text */
export function toast(text) {
  const message = h("div", {}, text);
  byId("toast").replaceChildren(message);
  setTimeout(() => message.remove(), 4000);
}

/**
 * Opens a modal dialog, and removes it when it closes.
 * @param {string} title @param {Child[]} body
 */
export function dialog(title, ...body) {
  const element = h(
    "dialog",
    { "aria-label": title, onclose: () => element.remove() },
    h("h2", {}, title),
    ...body,
  );
  document.body.append(element);
  element.showModal();
  return element;
}

/** @param {string} title @param {Child} body @param {string} label @param {() => unknown} action */
export function confirm(title, body, label, action) {
  const accept = () => {
    box.close();
    action();
  };
  const box = dialog(
    title,
    body,
    h(
      "footer",
      {},
      button("Close", () => box.close(), { autofocus: true }),
      button(label, accept, { class: "danger" }),
    ),
  );
}

/** @param {string} text */
export async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // The clipboard API needs HTTPS or localhost.
    const write = (/** @type {ClipboardEvent} */ event) => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    document.addEventListener("copy", write);
    const isCopied = document.execCommand("copy");
    document.removeEventListener("copy", write);
    if (!isCopied) return toast("The browser denied access to the clipboard.");
  }
  toast("Copied.");
}

/** Puts a statement into the query editor without running it. @param {string} text */
export const openInEditor = (text) => dispatchEvent(new CustomEvent("edit", { detail: text }));

/** @param {string} text */
export const code = (text) => h("code", "sql", highlight(text));

/** Shows a statement with buttons that copy and edit it. @param {string} text */
export const snippet = (text) =>
  h(
    "div",
    "snippet",
    code(text),
    h(
      "div",
      "actions",
      button("Copy", () => copy(text), { class: "small" }),
      button("Open in editor", () => openInEditor(text), { class: "small" }),
    ),
  );

/** Shows an error with its code, detail and hint. @param {unknown} error @param {Child[]} more */
export function failure(error, ...more) {
  const { code, message, detail, hint } =
    error instanceof ApiError ? error.report : new ApiError({ message: String(error) }, 0).report;
  return note(
    "critical",
    [message, " ", code && badge(code, "critical")],
    detail && h("p", {}, detail),
    hint && h("p", {}, `Hint: ${hint}`),
    ...more,
  );
}

/** Explains why monitoring data is missing. @param {unknown} error */
export function unavailable(error) {
  if (!(error instanceof ApiError)) return failure(error);
  if (error.status === 401) return note("info", "Log in to see this data.");
  if (error.status === 0) return note("neutral", error.message);
  if (error.report.code !== "42501" || !login.role) return failure(error);
  return note(
    "info",
    "Your role lacks the privilege to see this data.",
    h("p", {}, `The server reports: ${error.message}. A superuser can grant access:`),
    grant(),
  );
}

const grant = () => snippet(`GRANT pg_monitor TO ${quote(login.role)};`);

/** Returns an element that shows a note if the server hides the statements of other roles. */
export function visibilityNote() {
  const element = h("div");
  sql("SELECT pg_has_role('pg_read_all_stats', 'USAGE') AS sees_all").then(
    ([{ sees_all }]) => {
      if (sees_all) return;
      element.append(
        note(
          "info",
          "Your role sees only its own statements.",
          h("p", {}, "A superuser can grant access:"),
          grant(),
        ),
      );
    },
    () => {},
  );
  return element;
}
