// The login dialog.

import { login, sql } from "./api.js";
import { h, replace } from "./dom.js";
import { button, dialog, failure, field } from "./widgets.js";

/** @import { Row } from "./api.js" */

/** Returns the role, database and server version of a login. */
export const identify = async (as = login) =>
  (
    await sql(
      "SELECT current_user AS role, current_database() AS database, version() AS version",
      [],
      {},
      as,
    )
  )[0];

export const isLoginOpen = () => !!document.querySelector("dialog[open] .login");

/** @param {(identity: Row) => void} done Called after the server has accepted the login. */
export function openLogin(done) {
  if (isLoginOpen()) return;
  const plain = { autocapitalize: "none", spellcheck: "false" };
  const role = h("input", {
    ...plain,
    value: login.role || "postgres",
    required: true,
    autocomplete: "username",
  });
  const password = h("input", {
    type: "password",
    autocomplete: "current-password",
    autofocus: true,
  });
  const database = h("input", { ...plain, value: login.database, placeholder: "Default database" });
  const problem = h("div", { role: "alert" });
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const entered = { role: role.value, password: password.value, database: database.value };
    try {
      const identity = await identify(entered);
      Object.assign(login, entered);
      box.close();
      done(identity);
    } catch (error) {
      replace(problem, failure(error));
      password.select();
    }
  };
  const box = dialog(
    "Log in",
    h(
      "form",
      { class: "login", onsubmit },
      field("Role", role),
      field("Password", password),
      field("Database", database),
      h("p", "muted", "The password stays in memory until you reload or close this tab."),
      problem,
      h(
        "footer",
        {},
        button("Close", () => box.close()),
        h("button", "primary", "Log in"),
      ),
    ),
  );
}
