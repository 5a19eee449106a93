// The statements that the user has run, stored in the browser for each role and database.

import { login } from "./api.js";
import { h, replace } from "./dom.js";
import { load, save } from "./storage.js";
import { button, code, empty, openInEditor } from "./widgets.js";

const ENTRIES_MAX = 50;
const LENGTH_MAX = 20_000;

export function historyList() {
  const list = h("div", "list");
  const key = () => `history.${JSON.stringify([login.role || "postgres", login.database])}`;
  const entries = () => load(key(), /** @type {{text: string, time: number}[]} */ ([]));

  function draw() {
    const items = entries().map(({ text, time }) =>
      button(
        [code(text.slice(0, 300)), h("small", {}, new Date(time).toLocaleString())],
        () => openInEditor(text),
        { class: "plain past" },
      ),
    );
    replace(list, items.length ? items : empty("Statements that you run appear here."));
  }

  /** @param {ReturnType<typeof entries>} changed */
  function store(changed) {
    save(key(), changed);
    draw();
  }

  draw();
  return {
    element: h(
      "div",
      "browser",
      list,
      button("Clear history", () => store([]), { class: "small" }),
    ),
    /** Stores a statement, unless it may contain a password. @param {string} text */
    add(text) {
      if (/\bpassword\b/i.test(text) || text.length > LENGTH_MAX) return;
      store(
        [{ text, time: Date.now() }, ...entries().filter((it) => it.text !== text)].slice(
          0,
          ENTRIES_MAX,
        ),
      );
    },
  };
}
