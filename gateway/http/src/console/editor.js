// A text area with line numbers, over a highlighted copy of its text.

import { h, replace } from "./dom.js";
import { highlight } from "./syntax.js";

export function editor() {
  const lines = h("pre", { class: "lines", "aria-hidden": "true" });
  const colors = h("pre", { class: "colors", "aria-hidden": "true" });
  const input = h("textarea", {
    "aria-label": "SQL or CortexQL",
    placeholder: 'SELECT * FROM cortex.shards;\nGET "greeting";',
    wrap: "off",
    spellcheck: "false",
    autocapitalize: "none",
    autocomplete: "off",
    oninput: draw,
    onscroll: follow,
  });

  function follow() {
    colors.style.translate = `${-input.scrollLeft}px ${-input.scrollTop}px`;
    lines.style.translate = `0 ${-input.scrollTop}px`;
  }

  function draw() {
    replace(colors, highlight(input.value));
    replace(
      lines,
      input.value
        .split("\n")
        .map((_, n) => n + 1)
        .join("\n"),
    );
    follow();
  }

  /** Replaces the selection. `execCommand` keeps the change undoable. @param {string} text */
  function insert(text) {
    input.focus();
    if (!document.execCommand("insertText", false, text)) input.setRangeText(text);
    draw();
  }

  draw();
  return {
    element: h("div", "editor", lines, h("div", {}, colors, input)),
    input,
    insert,
    /** @param {string} text */
    set(text) {
      input.select();
      insert(text);
    },
    /** Selects the word at an offset, and scrolls to its line. @param {number} offset */
    pointAt(offset) {
      const length = input.value.slice(offset).match(/^(\w+|.)/u)?.[0].length ?? 0;
      const line = input.value.slice(0, offset).split("\n").length;
      input.focus();
      input.setSelectionRange(offset, offset + length);
      input.scrollTop = (line - 3) * Number.parseFloat(getComputedStyle(input).lineHeight);
    },
  };
}
