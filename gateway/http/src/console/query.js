// The Query page: runs the editor's statements, and shows their results or plans.

import { ApiError, isAbort, stream } from "./api.js";
import { downloadCsv } from "./csv.js";
import { h, replace } from "./dom.js";
import { editor } from "./editor.js";
import { mayCallWriter } from "./effects.js";
import { bytes, count, millis, plural } from "./format.js";
import { grid } from "./grid.js";
import { historyList } from "./history.js";
import { planTree } from "./plan.js";
import { schemaBrowser } from "./schema.js";
import { mayWrite, statementAt } from "./syntax.js";
import { button, confirm, code, empty, failure, heading, icon, note } from "./widgets.js";

/** @import { Column, Row } from "./api.js" */
/** @import { Page } from "./poll.js" */
/**
 * @typedef {{columns?: Column[], rows: unknown[][], command?: string, row_count?: number}} Result
 */
/** @typedef {{text: string, start: number}} Source */

const ROWS_MAX = 1000;
const BYTES_MAX = 32e6;
const RESULTS_SHOWN = 50;
const UNKNOWN_OUTCOME = "If the request contained writes, check whether they were committed.";

/**
 * Runs statements until they end or fail. At a limit, queries are canceled. Writes are read to
 * their end without the further rows, because the user must learn whether they committed.
 * @param {string} text @param {Parameters<typeof stream>[1]} options
 */
async function collect(text, options) {
  const outcome = {
    results: /** @type {Result[]} */ ([]),
    notices: /** @type {Row[]} */ ([]),
    limit: "",
    isStopped: false,
    error: /** @type {unknown} */ (null),
  };
  /** @type {Result | undefined} */
  let open;
  let size = 0;
  let readsToEnd = mayWrite(text);
  try {
    for await (const [line, length] of stream(text, options)) {
      const isFull = line.row && open?.rows.length === ROWS_MAX;
      if (!isFull) size += length;
      if (isFull || size > BYTES_MAX) {
        outcome.limit = isFull ? plural(ROWS_MAX, "row") : bytes(BYTES_MAX);
        readsToEnd ||= await mayCallWriter(text);
        outcome.isStopped = !readsToEnd;
        if (outcome.isStopped) break;
        if (line.row || line.notice) continue;
      }
      if (line.notice) outcome.notices.push(line.notice);
      else if (line.row) open?.rows.push(line.row);
      else {
        if (!open) outcome.results.push({ rows: [] });
        open = Object.assign(outcome.results[outcome.results.length - 1], line);
        if ("command" in line) open = undefined;
      }
    }
  } catch (error) {
    outcome.error = error;
  }
  return outcome;
}

/**
 * Returns the plan in a result of EXPLAIN (FORMAT JSON).
 * @param {Result} result @returns {Row | undefined}
 */
function planOf({ columns, rows }) {
  if (columns?.[0]?.name !== "QUERY PLAN" || rows.length !== 1) return;
  try {
    const plan = JSON.parse(
      typeof rows[0][0] === "string" ? rows[0][0] : JSON.stringify(rows[0][0]),
    )[0];
    return plan.Plan && plan;
  } catch {
    // Plans in text format are shown as rows.
  }
}

/** @param {Result} result */
function resultCard(result) {
  const { columns, rows, command, row_count } = result;
  const plan = planOf(result);
  const total = row_count ?? (columns && rows.length);
  const isWhole = !!command && total === rows.length;
  const label = isWhole ? "Download CSV" : "Download the shown rows";
  return h(
    "section",
    "card result",
    h(
      "header",
      {},
      h("h2", {}, plan ? "Plan" : (command ?? "Incomplete result")),
      h("small", {}, !plan && total != null && plural(total, "row")),
      !plan && columns && button(label, () => downloadCsv(columns, rows), { class: "plain" }),
    ),
    plan ? planTree(plan) : columns && grid(columns, rows),
  );
}

/**
 * Shows the line of an offset with a caret below it.
 * @param {string} text @param {number} offset
 */
function excerpt(text, offset) {
  const lines = text.slice(0, offset).split("\n");
  const before = lines[lines.length - 1];
  const start =
    `Line ${count(lines.length)}: ${before.length > 60 ? "…" : ""}${before.slice(-60)}`.replaceAll(
      "\t",
      " ",
    );
  return h(
    "pre",
    "excerpt",
    `${start}${text.slice(offset, offset + 40).split("\n")[0]}\n${" ".repeat([...start].length)}^`,
  );
}

/** @returns {Page} */
export function queryPage() {
  const { input, ...text } = editor();
  const schema = schemaBrowser(text.insert);
  const history = historyList();
  const status = h("span", { class: "muted", role: "status" });
  const output = h(
    "div",
    "stack output",
    h("div", "card", empty("Press Ctrl+Enter to run the statements. Each run is a new session.")),
  );
  /** @type {AbortController | undefined} */
  let running;

  /** @returns {Source} */
  function selection() {
    const { value, selectionStart: start, selectionEnd: end } = input;
    // The console selects the position of an error, which is not a request to run that word.
    const isMarker = marker === `${start} ${end} ${value}`;
    return start === end || isMarker
      ? { text: value, start: 0 }
      : { text: value.slice(start, end), start };
  }
  let marker = "";

  /** @param {AbortController} [controller] */
  function setRunning(controller) {
    running = controller;
    for (const it of starters) it.ariaDisabled = String(!!running);
    cancel.ariaDisabled = String(!running);
    output.classList.toggle("stale", !!running);
  }

  /** @param {Source} source @param {string} prefix @param {boolean} isReadOnly */
  async function run(source, prefix = "", isReadOnly = false) {
    if (running || !source.text.trim()) return;
    const [controller, whole, started] = [new AbortController(), input.value, performance.now()];
    setRunning(controller);
    replace(status, "Running…");
    history.add(source.text.trim());
    /** @type {Record<string, string>} */
    const settings = isReadOnly ? { default_transaction_read_only: "on" } : {};
    const { results, notices, limit, isStopped, error } = await collect(prefix + source.text, {
      settings,
      isSingle: !!prefix,
      signal: controller.signal,
    });
    controller.abort();
    setRunning();
    const verb = isAbort(error)
      ? "Canceled after"
      : error
        ? "Failed after"
        : isStopped
          ? "Stopped after"
          : "Finished in";
    replace(status, `${verb} ${millis(performance.now() - started)}`);

    /** @param {unknown} error */
    function explainError(error) {
      if (isAbort(error))
        return note("warning", "The request was canceled.", h("p", {}, UNKNOWN_OUTCOME));
      if (!(error instanceof ApiError)) return failure(error);
      if (error.status === 0) return failure(error, h("p", {}, UNKNOWN_OUTCOME));
      if (isReadOnly && prefix.includes("ANALYZE") && error.report.code === "25006") {
        confirm(
          "Run this write?",
          [
            h("p", {}, "EXPLAIN ANALYZE runs the statement, and commits its changes."),
            h("div", "snippet", code(source.text)),
          ],
          "Run and commit",
          () => run(source, prefix),
        );
        return note(
          "info",
          "The statement did not run, because it writes.",
          h("p", {}, "Explain shows its plan without running it."),
        );
      }
      // The position counts Unicode characters from 1.
      const position = Number(error.report.position) - 1 - prefix.length;
      if (!(position >= 0)) return failure(error);
      const offset = source.start + [...source.text].slice(0, position).join("").length;
      if (input.value === whole && input.isConnected) {
        text.pointAt(offset);
        marker = `${input.selectionStart} ${input.selectionEnd} ${whole}`;
      }
      return failure(error, excerpt(whole, offset));
    }

    replace(
      output,
      !!error && h("div", { role: "alert" }, explainError(error)),
      limit &&
        !isStopped &&
        note("info", `The result is larger than ${limit}, so only its first rows are shown.`),
      isStopped &&
        note(
          "warning",
          `The result is larger than ${limit}, so the request was canceled.`,
          h("p", {}, `Add a LIMIT or a filter. ${UNKNOWN_OUTCOME}`),
        ),
      notices
        .slice(0, RESULTS_SHOWN)
        .map((it) =>
          note(
            it.severity === "WARNING" ? "warning" : "info",
            `${it.severity}: ${it.message}`,
            it.detail && h("p", {}, it.detail),
            it.hint && h("p", {}, `Hint: ${it.hint}`),
          ),
        ),
      results.length > RESULTS_SHOWN &&
        note(
          "info",
          `Only the last ${RESULTS_SHOWN} of ${count(results.length)} results are shown.`,
        ),
      results.slice(-RESULTS_SHOWN).map(resultCard),
    );
    if (results.some((it) => it.command !== "SELECT" && it.command !== "EXPLAIN" && !it.columns))
      schema.refresh();
  }

  /**
   * Explains one statement in a read-only session, so that no write runs unasked.
   * @param {string} options
   */
  function explain(options) {
    const within = selection();
    const { text, start } = statementAt(within.text, input.selectionStart - within.start);
    run({ text, start: within.start + start }, `EXPLAIN (${options}) `, true);
  }
  const analyze = () => explain("ANALYZE, FORMAT JSON");

  const starters = [
    button([icon("play"), "Run"], () => run(selection()), {
      class: "primary",
      title: "Ctrl+Enter",
      "aria-keyshortcuts": "Control+Enter",
    }),
    button("Explain", () => explain("FORMAT JSON"), {
      title: "Show the plan without running the statement",
    }),
    button("Explain analyze", analyze, {
      title: "Ctrl+Shift+Enter",
      "aria-keyshortcuts": "Control+Shift+Enter",
    }),
  ];
  const cancel = button("Cancel", () => running?.abort(), {
    title: "Escape",
    "aria-disabled": "true",
  });

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey))
      event.shiftKey ? analyze() : run(selection());
    else if (event.key === "Escape" && running) running.abort();
    else return;
    event.preventDefault();
  }

  const sides = [schema.element, history.element];
  const tabs = ["Schema", "History"].map((name, n) =>
    button(name, () => showSide(n), { class: "plain" }),
  );
  /** @param {number} shown */
  function showSide(shown) {
    sides.forEach((side, n) => {
      side.hidden = n !== shown;
      tabs[n].ariaPressed = String(n === shown);
    });
  }
  showSide(0);

  return {
    element: h(
      "div",
      { class: "stack", onkeydown },
      heading("Query", "Run SQL and CortexQL."),
      h(
        "div",
        "workbench",
        h(
          "div",
          "stack",
          h("div", "card", text.element, h("div", "actions toolbar", starters, cancel, status)),
          output,
        ),
        h(
          "aside",
          { class: "card", "aria-label": "Schema and history" },
          h("div", "tabs", tabs),
          sides,
        ),
      ),
    ),
    show() {
      input.focus();
      schema.refresh();
    },
    edit: text.set,
  };
}
