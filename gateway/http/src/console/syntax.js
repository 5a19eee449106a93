// Splits SQL and CortexQL into tokens, for highlighting and to find the limits of statements.

import { h } from "./dom.js";

const KEYWORDS = new Set(
  `abort absent add aggregate all alter analyze and any as asc begin between by cascade case cast
  check column commit conflict constraint copy create cross cursor database default delete desc
  describe dim distinct do drop else end except exists expire explain false filter for foreign
  from full get grant group having if ilike in incr index inner insert intersect into is join key
  keyspace lateral left like limit meta metric mget not nothing null offset on or order outer over
  partition prefix primary project put references reset returning revoke right role rollback scan
  schema select set show sort system table then to topk true truncate ttl union unique update use
  using vacuum values vcreate view vput vsearch when where with`.split(/\s+/),
);

const TOKEN = new RegExp(
  [
    /(?<comment>--.*|\/\*[\s\S]*?(?:\*\/|$))/,
    /(?<string>[eE]'(?:[^'\\]|\\[\s\S]|'')*'?|'[^']*'?|(?<tag>\$(?:[a-zA-Z_]\w*)?\$)[\s\S]*?(?:\k<tag>|$))/,
    /(?<quoted>"(?:[^"\\]|\\[\s\S])*"?)/,
    /(?<number>\$?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?)/,
    /(?<word>[\w$\u0080-\uffff]+)|[;(]/,
  ]
    .map((part) => part.source)
    .join("|"),
  "g",
);

/** Longer texts are not highlighted, because that would slow down typing. */
const HIGHLIGHT_MAX = 30_000;

/** @param {string} text @returns {(Node | string)[]} */
export function highlight(text) {
  if (text.length > HIGHLIGHT_MAX) return [text];
  const parts = [];
  let end = 0;
  for (const { 0: token, index, groups = {} } of text.matchAll(TOKEN)) {
    const isKeyword = groups.word && KEYWORDS.has(token.toLowerCase());
    const kind = isKeyword
      ? "keyword"
      : ["comment", "string", "quoted", "number"].find((name) => groups[name]);
    if (!kind) continue;
    parts.push(text.slice(end, index), h("span", `token-${kind}`, token));
    end = index + token.length;
  }
  return [...parts, text.slice(end)];
}

/**
 * Returns the last statement that starts at or before `caret`, or else the first statement.
 * @param {string} text @param {number} caret
 */
export function statementAt(text, caret) {
  /** @type {{start: number, end: number}[]} */
  const statements = [];
  let start = -1;
  for (const { 0: token, index, groups } of text.matchAll(TOKEN)) {
    if (token === ";") {
      if (start >= 0) statements.push({ start, end: index });
      start = -1;
    } else if (start < 0 && !groups?.comment) {
      start = index;
    }
  }
  if (start >= 0) statements.push({ start, end: text.length });
  const found = statements.filter((it) => it.start <= caret).at(-1) ??
    statements[0] ?? { start: 0, end: 0 };
  return { text: text.slice(found.start, found.end), start: found.start };
}

const READ_COMMAND = /^(select|with|values|table|show|set|explain|in|scan|get|mget|vsearch)$/i;
const WRITE_WORD = /^(insert|update|delete|merge|into|execute|put|incr|expire)$/i;

/**
 * Returns false if all statements are plain queries. `mayCallWriter` checks their functions.
 * @param {string} text
 */
export function mayWrite(text) {
  let isFirst = true;
  for (const { 0: token, groups } of text.matchAll(TOKEN)) {
    if (token === ";") isFirst = true;
    if (!groups?.word) continue;
    if (isFirst ? !READ_COMMAND.test(token) : WRITE_WORD.test(token)) return true;
    isFirst = false;
  }
  return false;
}

/** Returns the names that a text can refer to. @param {string} text */
export function namesIn(text) {
  return [...text.matchAll(TOKEN)].flatMap(({ 0: token, groups }) => {
    if (groups?.quoted) return [token.slice(1, -1)];
    return groups?.word ? [token.replace(/[A-Z]/g, (it) => it.toLowerCase())] : [];
  });
}
