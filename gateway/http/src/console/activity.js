// The Activity page: running statements, their blockers, and buttons that stop them.

import { MARK, sql } from "./api.js";
import { h, patch } from "./dom.js";
import { count, seconds } from "./format.js";
import { panel } from "./poll.js";
import {
  badge,
  button,
  card,
  code,
  confirm,
  empty,
  heading,
  stat,
  table,
  toast,
  visibilityNote,
} from "./widgets.js";

/** @import { Row } from "./api.js" */
/** @import { Page } from "./poll.js" */

// Durations use the server's clock. Sessions of the console that have no statement yet are hidden.
const SESSIONS = `
  SELECT gateway_id, pid, usename, datname, application_name, client_addr, state, blocked_by, query,
    extract(epoch FROM now() -
      CASE state WHEN 'active' THEN query_start ELSE coalesce(xact_start, query_start) END) AS seconds
  FROM cortex.activity
  WHERE strpos(coalesce(query, ''), $1) <> 1
    AND NOT (application_name = 'cortexdb console' AND coalesce(query, '') = '')
  ORDER BY query_start, pid`;
const WAITS = `
  SELECT pid, blocking_pid, lock_type, shard_id, schema_name, table_name, blocking_state,
    blocking_query, extract(epoch FROM now() - waiting_since) AS seconds
  FROM cortex.lock_waits ORDER BY waiting_since, pid`;

/** @param {Row} row */
const duration = (row) => seconds(row.seconds && Math.max(0, row.seconds));

/** @returns {Page} */
export function activityPage() {
  const showIdle = h("input", { type: "checkbox", onchange: () => sessions.refresh() });

  /**
   * @param {"pg_cancel_backend" | "pg_terminate_backend"} name @param {number} pid
   * @param {string} done
   */
  async function signal(name, pid, done) {
    try {
      const [{ found }] = await sql(`SELECT ${name}($1::int) AS found`, [pid]);
      toast(found ? done : `Session ${pid} has already ended.`);
    } catch (error) {
      toast(`Could not stop session ${pid}: ${/** @type {Error} */ (error).message}`);
    }
    sessions.refresh();
  }

  /** @param {Row} session */
  function actions({ pid, state, query }) {
    const cancel = () =>
      signal("pg_cancel_backend", pid, `Canceled the statement of session ${pid}.`);
    const terminate = () =>
      confirm(
        `Terminate session ${pid}?`,
        [
          h("p", {}, "This closes the client's connection, and rolls back its open transaction."),
          query && h("div", "snippet", code(query)),
        ],
        "Terminate",
        () => signal("pg_terminate_backend", pid, `Terminated session ${pid}.`),
      );
    return h(
      "div",
      "actions",
      state === "active" &&
        button("Cancel", cancel, {
          class: "small",
          "data-key": "cancel",
          "aria-label": `Cancel the statement of session ${pid}`,
        }),
      button("Terminate", terminate, { class: "small", "aria-label": `Terminate session ${pid}` }),
    );
  }

  const totals = h("div", "stats");
  const sessions = panel(async () => {
    const all = await sql(SESSIONS, [MARK]);
    const blockedBy = (/** @type {number} */ pid) =>
      all.filter((it) => it.blocked_by?.includes(pid)).map((it) => it.pid);
    const total = (/** @type {(row: Row) => unknown} */ test) => count(all.filter(test).length);
    patch(
      totals,
      stat(
        "Running",
        total((it) => it.state === "active"),
      ),
      stat(
        "Blocked",
        total((it) => it.blocked_by?.length),
      ),
      stat(
        "Idle in a transaction",
        total((it) => it.state?.startsWith("idle in")),
      ),
      stat(
        "Idle",
        total((it) => it.state === "idle"),
      ),
    );
    const rows = all.filter(
      (it) => showIdle.checked || it.state !== "idle" || blockedBy(it.pid).length,
    );
    if (!rows.length) return empty("No statements are running.");
    return table(
      [
        [
          "Session",
          (it) => [h("b", {}, it.pid), h("small", {}, `gateway ${it.gateway_id}`)],
          "nowrap",
        ],
        [
          "Client",
          (it) => [
            `${it.usename} @ ${it.datname}`,
            h("small", {}, [it.application_name, it.client_addr].filter(Boolean).join(" · ")),
          ],
          "client",
        ],
        [
          "State",
          (it) =>
            h(
              "div",
              "chips",
              badge(
                it.state ?? "hidden",
                it.state === "active"
                  ? "good"
                  : it.state?.startsWith("idle in")
                    ? "warning"
                    : "neutral",
              ),
              it.blocked_by?.length > 0 &&
                badge(`blocked by ${it.blocked_by.join(", ")}`, "critical"),
              blockedBy(it.pid).length > 0 &&
                badge(`blocks ${blockedBy(it.pid).join(", ")}`, "critical"),
            ),
        ],
        ["Duration", duration, "number"],
        ["Statement", (it) => code(it.query ?? ""), "statement"],
        [h("span", "unseen", "Actions"), actions, "buttons"],
      ],
      rows,
      (it) => `${it.gateway_id} ${it.pid}`,
    );
  });

  const waits = panel(async () => {
    const rows = await sql(WAITS);
    if (!rows.length) return empty("No statement is waiting for a lock.");
    return table(
      [
        ["Session", (it) => h("b", {}, it.pid)],
        [
          "Lock",
          (it) => [
            it.table_name ? `${it.schema_name}.${it.table_name}` : it.lock_type,
            h(
              "small",
              {},
              it.table_name && it.lock_type,
              it.shard_id != null && ` on shard ${it.shard_id}`,
            ),
          ],
          "client",
        ],
        ["Waiting for", duration, "number"],
        [
          "Blocker",
          (it) => [h("b", {}, it.blocking_pid ?? "unknown"), h("small", {}, it.blocking_state)],
          "nowrap",
        ],
        ["Latest statement of the blocker", (it) => code(it.blocking_query ?? ""), "statement"],
      ],
      rows,
      (it) => `${it.pid} ${it.blocking_pid}`,
    );
  });

  return {
    element: h(
      "div",
      "stack",
      heading("Activity", "Running statements and open transactions on all gateways."),
      visibilityNote(),
      totals,
      card("Sessions", sessions.element, h("label", "check", showIdle, "Show idle sessions")),
      card("Lock waits", waits.element),
    ),
    panels: [sessions, waits],
  };
}
