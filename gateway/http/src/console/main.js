// Entry point: navigation, the theme, keyboard shortcuts and the state of the connection.

import { activityPage } from "./activity.js";
import { connection } from "./api.js";
import { clusterPage } from "./cluster.js";
import { byId, h, patch, replace } from "./dom.js";
import { identify, isLoginOpen, openLogin } from "./login.js";
import { overviewPage } from "./overview.js";
import { poll } from "./poll.js";
import { queryPage } from "./query.js";
import { statementsPage } from "./statements.js";
import { load, save } from "./storage.js";
import { tablesPage } from "./tables.js";
import { vectorsPage } from "./vectors.js";
import { button, dialog, icon, note, table } from "./widgets.js";

/** @import { Row } from "./api.js" */
/** @import { Page } from "./poll.js" */

const PAGES = /** @type {const} */ ([
  { id: "overview", title: "Overview", create: overviewPage },
  { id: "cluster", title: "Cluster", create: clusterPage },
  { id: "query", title: "Query", create: queryPage },
  { id: "statements", title: "Statements", create: statementsPage },
  { id: "activity", title: "Activity", create: activityPage },
  { id: "vectors", title: "Vectors", create: vectorsPage },
  { id: "tables", title: "Tables", create: tablesPage },
]);

const SHORTCUTS = [
  ["1 to 7", "Open a page"],
  ["T", "Switch between light and dark mode"],
  ["P", "Pause or resume updates"],
  ["?", "Show this list"],
  ["Ctrl+Enter", "Run the selection, or all statements in the editor"],
  ["Ctrl+Shift+Enter", "Run the statement at the cursor, and show its plan"],
  ["Escape", "Cancel the running statement, or leave a field"],
  ["Arrow keys, Enter", "Move in a result, and show a whole value"],
];

/** Pages keep their state until the login changes. @type {Map<string, Page>} */
const opened = new Map();
/** @type {Page | undefined} */
let page;
/** @type {Row | undefined} */
let identity;
let isPaused = false;
let needsLogin = false;

function route() {
  const { id, title, create } = PAGES.find((it) => location.hash === `#${it.id}`) ?? PAGES[0];
  const next = opened.get(id) ?? create();
  if (next === page) return;
  const isFirst = !page;
  page = next;
  opened.set(id, page);
  document.title = `${title} · CortexDB`;
  patch(
    byId("pages"),
    PAGES.map((it, n) =>
      h(
        "a",
        { href: `#${it.id}`, "aria-current": it.id === id && "page", "aria-keyshortcuts": n + 1 },
        icon(it.id),
        it.title,
        h("kbd", { "aria-hidden": "true" }, n + 1),
      ),
    ),
  );
  replace(byId("page"), page.element);
  if (!isFirst) byId("main").focus();
  scrollTo(0, 0);
  page.show?.();
  // A paused console still loads a page once.
  poll(page.panels ?? []);
}

function renderTools() {
  /** @param {Parameters<typeof icon>[0]} name @param {string} label @param {() => void} action */
  const tool = (name, label, action, kind = "") =>
    button([icon(name), h("span", {}, label)], action, {
      class: `plain ${kind}`,
      title: label,
      "aria-label": label,
    });
  patch(
    byId("tools"),
    tool(
      isPaused ? "play" : "pause",
      isPaused ? "Resume updates" : "Pause updates",
      togglePause,
      isPaused ? "warning" : "",
    ),
    tool("theme", "Switch theme", toggleTheme),
    tool("keyboard", "Shortcuts", showShortcuts),
    tool(
      "user",
      identity && !needsLogin ? `${identity.role} @ ${identity.database}` : "Log in",
      logIn,
    ),
  );
  patch(byId("version"), identity?.version.match(/CortexDB ([^)]+)/)?.[1]);
}

function togglePause() {
  isPaused = !isPaused;
  renderTools();
}

/** Switching back to the system's theme makes the console follow the system again. */
function toggleTheme() {
  const { dataset } = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (dataset.theme || system) === "dark" ? "light" : "dark";
  dataset.theme = next === system ? "" : next;
  save("theme", dataset.theme);
}

function showShortcuts() {
  const rows = SHORTCUTS.map(([keys, action]) => ({ keys, action }));
  const box = dialog(
    "Keyboard shortcuts",
    table(
      [
        ["Keys", (it) => h("kbd", {}, it.keys)],
        ["Action", (it) => it.action],
      ],
      rows,
      (it) => it.keys,
    ),
    h(
      "footer",
      {},
      button("Close", () => box.close()),
    ),
  );
}

function logIn() {
  openLogin((accepted) => {
    identity = accepted;
    needsLogin = false;
    opened.clear();
    renderTools();
    route();
  });
}

async function loadIdentity() {
  identity = await identify().catch(() => undefined);
  renderTools();
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey) return;
  if (document.querySelector("dialog[open]")) return;
  if (event.target instanceof Element && event.target.matches("input, textarea, select")) {
    if (event.key === "Escape") byId("main").focus({ preventScroll: true });
    return;
  }
  const target = PAGES[Number(event.key) - 1];
  const action = { t: toggleTheme, p: togglePause, "?": showShortcuts }[event.key.toLowerCase()];
  if (target) location.hash = target.id;
  action?.();
  if (target || action) event.preventDefault();
}

connection.addEventListener("unauthorized", () => {
  // Polling stops, so that the server does not log a failed login every two seconds.
  if (isLoginOpen()) return;
  needsLogin = true;
  renderTools();
  logIn();
});
connection.addEventListener("offline", () =>
  patch(
    byId("offline"),
    note(
      "critical",
      "The server is unreachable.",
      h("p", {}, "The data on this page may be out of date. Check that the server is running."),
    ),
  ),
);
connection.addEventListener("online", () => {
  if (!identity && byId("offline").firstChild) loadIdentity();
  patch(byId("offline"));
});
addEventListener("edit", (event) => {
  location.hash = "query";
  route();
  page?.edit?.(/** @type {CustomEvent<string>} */ (event).detail);
});
addEventListener("hashchange", route);
addEventListener("keydown", onKey);
byId("skip").onclick = () => byId("main").focus();

document.documentElement.dataset.theme = load("theme", "");
renderTools();
loadIdentity();
route();
setInterval(() => isPaused || needsLogin || poll(page?.panels ?? []), 100);
