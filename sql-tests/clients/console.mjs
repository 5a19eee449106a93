// Tests the web console in headless Chromium, against a new `cortexdb start` or `cortexdb demo`.
//
//   node console.mjs BASE_URL [SCREENSHOT_DIR]
//
// NODE_PATH must contain playwright-core. CHROMIUM overrides the `chromium` on PATH.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const { chromium } = createRequire(import.meta.url)("playwright-core");

const [url, screenshots] = process.argv.slice(2);
assert(url, "usage: console.mjs BASE_URL [SCREENSHOT_DIR]");
const base = new URL(url).origin;
const STEP_MS = 30_000;
const TOTAL_MS = 600_000;
const MARKUP = "<img src=x onerror=alert(1)>";
/** A name that needs quoting in SQL and escaping in HTML. */
const ODD = `${MARKUP}"';--`;
const ODD_SQL = `"${ODD.replaceAll('"', '""')}"`;

function post(query, params, signal = AbortSignal.timeout(4 * STEP_MS)) {
  const headers = { "Content-Type": "application/json" };
  return fetch(`${base}/v1/sql`, {
    method: "POST",
    headers,
    body: JSON.stringify({ query, params }),
    signal,
  });
}

async function sql(query, params) {
  const answer = await (await post(query, params)).json();
  assert(!answer.error, `${query}: ${JSON.stringify(answer.error)}`);
  return answer.results.at(-1).rows;
}

const scalar = async (query, params) => Object.values((await sql(query, params))[0])[0];

async function until(what, test) {
  const deadline = Date.now() + STEP_MS;
  while (!(await test())) {
    assert(Date.now() < deadline, `timed out waiting until ${what}`);
    await sleep(100);
  }
}

const isRunning = async (text) =>
  (await scalar("SELECT count(*) FROM cortex.activity WHERE state = 'active' AND query = $1", [
    text,
  ])) !== "0";

const onPath = process.env.PATH.split(delimiter).map((directory) => join(directory, "chromium"));
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? onPath.find(existsSync),
  args: ["--disable-gpu", "--disable-quic"],
});
setTimeout(() => {
  console.error("the test timed out");
  process.exit(1);
}, TOTAL_MS).unref();

const context = await browser.newContext({
  viewport: { width: 1360, height: 860 },
  permissions: ["clipboard-read", "clipboard-write"],
});
context.setDefaultTimeout(STEP_MS);
const page = await context.newPage();
const faults = [];
const statements = [];
page.on("pageerror", (error) => faults.push(error.stack));
page.on(
  "dialog",
  (dialog) => faults.push(`a script opened a dialog: ${dialog.message()}`) && dialog.dismiss(),
);
page.on("console", (message) => {
  // Chromium logs each failed API request, such as a statement with an error.
  const isApiStatus =
    message.text().startsWith("Failed to load resource") &&
    message.location().url.startsWith(`${base}/v1/`);
  if (message.type() === "error" && !isApiStatus) faults.push(message.text());
});
page.on("request", (request) => {
  if (new URL(request.url()).origin !== base) faults.push(`request to ${request.url()}`);
  if (request.url().endsWith("/v1/sql")) statements.push(request.postDataJSON().query);
});

const see = (text, within = page) => within.getByText(text).first().waitFor();
const button = (name, within = page) => within.getByRole("button", { name, exact: true }).first();
const region = (name) => page.getByRole("region", { name, exact: true });
const hasFocus = (locator) => locator.evaluate((element) => element === document.activeElement);
const editor = page.getByRole("textbox", { name: "SQL or CortexQL" });
const output = page.locator(".output");
const dialog = page.getByRole("dialog");

async function open(name) {
  await page.getByRole("link", { name, exact: true }).click();
  await page.getByRole("heading", { name, level: 1 }).waitFor();
}

async function run(text, keys = "Control+Enter") {
  await editor.fill(text);
  await editor.press(keys);
  await see(/^(Finished in|Failed after|Stopped after)/);
}

async function logIn(role, password) {
  await dialog.getByLabel("Role").fill(role);
  await dialog.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

/** Checks that the page fits a narrow window, and saves screenshots if they were requested. */
async function inspect(name) {
  assert.equal(await page.locator("main img, dialog img").count(), 0, "markup became an element");
  for (const [suffix, colorScheme, width] of [
    ["narrow", "light", 400],
    ["dark", "dark", 1360],
    ["light", "light", 1360],
  ]) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    await page.setViewportSize({ width, height: 860 });
    await page.evaluate(() => scrollTo(0, 0));
    if (screenshots)
      await page.screenshot({ path: join(screenshots, `${name}-${suffix}.png`), fullPage: true });
    assert(
      await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
      `${name} overflows ${width} px`,
    );
  }
}

const tests = {
  async "overview shows rates and percentiles"() {
    const figure = (label) =>
      page.locator(".stat", { hasText: label }).locator("strong").innerText();
    await until("the rate is positive", async () => {
      await sql("SELECT count(*) FROM console_items");
      return Number.parseFloat(await figure("Statements per second")) > 0;
    });
    assert.match(await figure("Latency"), /^[\d.]+ m?s$/);
    assert.match(
      await region("Statements per second").locator(".series-0 .line").getAttribute("d"),
      /^M\d/,
    );
    await inspect("overview");
  },

  async "history covers the time before the page was opened"() {
    const stored = "SELECT count(*) FROM cortex.load_history WHERE statements > 0";
    for (const n of [1, 2]) await until(`sample ${n}`, async () => (await scalar(stored)) >= n);
    await page.goto(base);
    await button("Pause updates").click();
    await page.getByLabel("Period").selectOption("Last 6 hours");
    const line = region("Statements per second").locator(".series-0 .line");
    await until("a line is drawn", async () => /L/.test(await line.getAttribute("d")));
    await inspect("history");
    await button("Resume updates").click();
  },

  async "fix of a problem is copied and opened, but not run"() {
    // A healthy server has no problem with a fix, so this test supplies the view's row.
    const fix = "DELETE FROM console_items;";
    const rows = [
      { severity: "critical", kind: "test", subject: MARKUP, message: MARKUP, hint: MARKUP, fix },
    ];
    await page.route("**/v1/sql", (route) =>
      route.request().postData().includes("cortex.problems")
        ? route.fulfill({ json: { results: [{ rows }] } })
        : route.continue(),
    );
    await see(MARKUP, region("Problems"));
    await inspect("problem");
    await button("Copy").click();
    assert.equal(await page.evaluate(() => navigator.clipboard.readText()), fix);
    await button("Open in editor").click();
    assert.equal(await editor.inputValue(), fix);
    await sleep(500);
    assert(!statements.includes(fix));
  },

  async "keyboard opens pages, help and the theme"() {
    await page.goto(base);
    await see("Sessions");
    await page.keyboard.press("Tab");
    assert(await hasFocus(button("Skip to the content")));
    await page.keyboard.press("Enter");
    for (const [n, name] of [
      "Overview",
      "Cluster",
      "Query",
      "Statements",
      "Activity",
      "Vectors",
      "Tables",
    ].entries()) {
      await page.keyboard.press(String(n + 1));
      await page.getByRole("heading", { name, level: 1 }).waitFor();
      await page.keyboard.press("Escape");
    }
    await page.keyboard.press("?");
    await see("Ctrl+Enter", dialog);
    await page.keyboard.press("Escape");
    await dialog.waitFor({ state: "detached" });
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await page.keyboard.press("t");
    await page.reload();
    assert.notEqual(await background(), light);
    await page.keyboard.press("t");
    assert.equal(await background(), light);
  },

  async "cluster shows shards, leaders and a move"() {
    await sql("SELECT cortex.move_range('console_logs', '1', $1::int)", [
      await scalar(
        "SELECT CASE shards[1] WHEN 1 THEN 2 ELSE 1 END FROM cortex.tables WHERE table_name = 'console_logs'",
      ),
    ]);
    await open("Cluster");
    const leaders = `SELECT shard_id, coalesce(node_name, node_id::text) AS leader
                     FROM cortex.replicas WHERE shard_id > 0 AND role <> 'follower'`;
    for (const { shard_id, leader } of await sql(leaders)) {
      await see(`Node ${leader}`, region(`Shard ${shard_id}`).locator(".leader"));
    }
    await see("100% copied", region("Moves").getByRole("row", { name: "console_logs" }));
    await inspect("cluster");
  },

  async "skewed table is marked, has a plan, and is restored after a drop"() {
    await sql(`CREATE TABLE console_skewed (id int PRIMARY KEY, filler text)
                 WITH (shard_by = 'hash(id)', colocate_with = 'none');
               INSERT INTO console_skewed SELECT i, repeat('x', 2999) FROM generate_series(1, 3000) i`);
    await sql("SELECT cortex.move_slots('console_skewed', 1, 2, '0-250')");
    await open("Cluster");
    await button("Refresh", region("Rebalancing plan")).click();
    await see("From shard", region("Rebalancing plan"));
    await inspect("rebalancing");
    await sql("SET cortex.undrop_retention = '1d'; DROP TABLE console_skewed");
    await open("Tables");
    await see("3,000", region("Dropped tables"));
    await inspect("dropped");
    await button("Restore in editor").click();
    await run(await editor.inputValue());
    await open("Tables");
    await page.getByLabel("Sort by").selectOption("Skew");
    const row = region("Sizes").getByRole("row", { name: "console_skewed" });
    await see("3,000", row);
    await see("×", row.locator(".warning"));
    await inspect("tables");
  },

  async "polling is limited to the visible page and tab"() {
    await open("Cluster");
    statements.length = 0;
    await sleep(4500);
    const polls = statements.filter((it) => it.includes("cortex.shards")).length;
    assert(polls >= 1 && polls <= 3, `${polls} polls in 4.5 s`);
    assert(
      statements.every((it) => it.startsWith("/* console */") && !it.includes("cortex.problems")),
    );
    await page.evaluate(() =>
      Object.defineProperty(document, "hidden", { value: true, configurable: true }),
    );
    await sleep(300);
    statements.length = 0;
    await sleep(2500);
    await page.evaluate(() => delete document.hidden);
    assert.deepEqual(statements, []);
  },

  async "editor runs SQL and CortexQL"() {
    await open("Query");
    await run(
      `PUT "console" {"big": 12345678901234567890123};\nGET "console";\nSELECT value FROM kv;`,
    );
    await see('{"big": 12345678901234567890123}', output);
    await see('{"big":12345678901234567890123}', output);
    await run(
      "SELECT id, name, NULL AS nothing, embedding FROM console_items ORDER BY id LIMIT 30;",
    );
    assert.equal(await output.locator("tbody tr").count(), 30);
    await see("16 dimensions", output);
    await button("console_items hash").click();
    await see("vector(16)", page.getByRole("complementary"));
    await inspect("query");
    await output.getByRole("gridcell").first().focus();
    for (const key of ["ArrowDown", "End", "Enter"]) await page.keyboard.press(key);
    assert.deepEqual(
      JSON.parse(await dialog.locator("pre").innerText()),
      await scalar("SELECT embedding FROM console_items WHERE id = 2"),
    );
    await page.keyboard.press("Escape");
  },

  async "history survives a reload and omits passwords"() {
    await open("Query");
    await run("SELECT 'remembered'");
    await run("ALTER ROLE console_reader PASSWORD 'secret'");
    await page.reload();
    await button("History").click();
    await page.getByRole("button", { name: "remembered" }).click();
    assert.equal(await editor.inputValue(), "SELECT 'remembered'");
    assert(!(await page.evaluate(() => JSON.stringify(localStorage))).includes("secret"));
    await button("Schema").click();
  },

  async "names and values stay text"() {
    await open("Query");
    await page.getByRole("button", { name: ODD }).click();
    await button("Select rows", page.locator("[data-key]", { hasText: ODD })).click();
    await editor.press("Control+Enter");
    await output.getByRole("columnheader", { name: ODD }).waitFor();
    await output.getByRole("gridcell", { name: MARKUP }).waitFor();
    await inspect("markup");
    await run(`SELECT '${MARKUP}'::int`);
    await see(MARKUP, output.getByRole("alert"));
    assert.equal(await page.locator("main img").count(), 0);
  },

  async "error selects its position"() {
    await open("Query");
    await run("SELECT '😀';\nSELECT id, missing FROM console_items");
    await see("42703", output);
    await see("Line 2: SELECT id, missing", output);
    assert.equal(
      await editor.evaluate((it) => it.value.slice(it.selectionStart, it.selectionEnd)),
      "missing",
    );
    await inspect("error");
  },

  async "column of an enum type is shown"() {
    await open("Query");
    await run("BEGIN; CREATE TYPE shade AS ENUM ('teal'); SELECT 'teal'::shade; ROLLBACK");
    await see("teal", output.locator("tbody"));
  },

  async "large result stops at the limit"() {
    await open("Query");
    const endless = "SELECT g FROM generate_series(1, 2000000000) g";
    await run(endless);
    await see("larger than 1,000 rows", output);
    assert.equal(await output.locator("tbody tr").count(), 1000);
    await until("the statement ends", async () => !(await isRunning(endless)));
  },

  async "write with a large result runs to its end"() {
    await open("Query");
    await run(`CREATE TEMP TABLE many AS SELECT generate_series(1, 1500) g;
      UPDATE many SET g = -g RETURNING g; SELECT 'lowest ' || min(g) FROM many`);
    for (const text of ["only its first rows", "1,500 rows", "lowest -1500"]) await see(text, output);
    assert.doesNotMatch(await output.innerText(), /canceled/);
  },

  async "query that writes through a function runs to its end"() {
    await open("Query");
    await run(`CREATE TABLE calls (n int);
      CREATE FUNCTION noted(n int) RETURNS text LANGUAGE sql
        AS 'INSERT INTO calls VALUES (n) RETURNING repeat(''x'', 200)';
      CREATE VIEW noting AS SELECT noted(g) FROM generate_series(1, 1500) g`);
    await see("CREATE VIEW", output);
    await run("TABLE noting");
    await see("only its first rows", output);
    await run(`SELECT 'stored ' || count(*) FROM calls;
      DROP FUNCTION noted CASCADE; DROP TABLE calls`);
    await see("stored 1500", output);
  },

  async "downloaded CSV has no formulas"() {
    await open("Query");
    await run(`SELECT '=1+1' "@a", -1.5 b, '-"' c, NULL d, '' e`);
    await see("=1+1", output);
    const download = page.waitForEvent("download");
    await output.getByRole("button", { name: "Download CSV" }).click();
    const chunks = await (await (await download).createReadStream()).toArray();
    assert.equal(chunks.join(""), `\ufeff"'@a",b,c,d,e\n"'=1+1",-1.5,"'-""",,""\n`);
  },

  async "Escape cancels the statement"() {
    await open("Query");
    await editor.fill("SELECT pg_sleep(100)");
    await editor.press("Control+Enter");
    await until("the statement runs", () => isRunning("SELECT pg_sleep(100)"));
    await editor.press("Escape");
    await see("The request was canceled", output);
    await until("the statement ends", async () => !(await isRunning("SELECT pg_sleep(100)")));
  },

  async "plan shows rows and time per shard"() {
    await open("Query");
    await run(
      "SELECT id % 5, count(*) FROM console_items WHERE name <> '' GROUP BY 1 ORDER BY 1;",
      "Control+Shift+Enter",
    );
    await see("ShardFragment", output);
    assert.match(
      await output.locator(".per-shard").first().innerText(),
      /Shard 1\s+[\d,]+ rows?\s+[\d.]+ m?s/,
    );
    await inspect("plan");
  },

  async "explain runs a write only after confirmation"() {
    await open("Query");
    const remaining = () => scalar("SELECT count(*) FROM console_logs");
    await editor.fill("SELECT 1; DELETE FROM console_logs WHERE id = 1; DELETE FROM console_logs");
    await editor.evaluate((it) => it.setSelectionRange(15, 15));
    await button("Explain").click();
    await see("The statement did not run. Row counts", output);
    await button("Explain analyze").click();
    await see("Run this write?", dialog);
    assert.equal(await remaining(), "3");
    await button("Run and commit").click();
    await see("execution took", output);
    assert.equal(await remaining(), "2");
  },

  async "statements are listed, and polling keeps focus and selection"() {
    await sql("SELECT pg_stat_statements_reset()");
    await sql(`SELECT pg_sleep(0.3) AS ${ODD_SQL}`);
    await open("Statements");
    const slow = page.getByRole("button", { name: "pg_sleep" });
    await see(MARKUP, slow);
    await slow.focus();
    await slow.evaluate((it) => getSelection().selectAllChildren(it));
    // A slower statement changes the order of the rows.
    await sql("SELECT 1 AS slower, pg_sleep(1.5)");
    await see("slower", region("Slowest statements"));
    assert.match(await page.evaluate(() => document.activeElement.textContent), /onerror/);
    assert.match(await page.evaluate(() => getSelection().toString()), /onerror/);
    assert.doesNotMatch(
      await region("Slowest statements").innerText(),
      /cortex\.metrics|FROM pg_stat_statements/,
    );
    await inspect("statements");
  },

  async "activity shows a blocker and cancels it"() {
    await open("Activity");
    const [holding, waiting] = [
      "UPDATE console_items SET name = 'held' WHERE id = 7",
      "UPDATE console_items SET name = 'waited' WHERE id = 7",
    ];
    // If an assertion fails, these requests end with the process.
    const holder = post(`${holding}; SELECT pg_sleep(100)`);
    await see("pg_sleep", region("Sessions"));
    const waiter = post(waiting);
    await see("blocked by", region("Sessions").getByRole("row", { name: "waited" }));
    await see("public.console_items", region("Lock waits"));
    await inspect("activity");
    await page
      .getByRole("row", { name: "pg_sleep" })
      .getByRole("button", { name: "Cancel" })
      .press("Enter");
    assert.equal((await (await holder).json()).error.code, "57014");
    assert.equal((await (await waiter).json()).results[0].row_count, 1);
  },

  async "vectors compare searches and measure recall"() {
    await open("Vectors");
    await page.getByLabel("Column").selectOption(`public.${ODD}.${ODD}`);
    await button("Find similar", region("Rows").getByRole("row", { name: MARKUP })).click();
    await see("No index supports this distance");
    await see(MARKUP, region("Exact search"));
    assert.equal(await page.locator("main img").count(), 0);

    await page.getByLabel("Column").selectOption("public.console_items.embedding");
    await page.getByLabel("Filter rows").fill("item 1234");
    await page.keyboard.press("Enter");
    await button("Find similar", region("Rows").getByRole("row", { name: "item 1234" })).press(
      "Enter",
    );
    await see(/found \d+ of the 10 nearest rows/);
    const expected = await sql(`SET enable_indexscan = off; SELECT id::text FROM console_items
      ORDER BY embedding <=> (SELECT embedding FROM console_items WHERE id = 1234) LIMIT 10`);
    assert.deepEqual(
      await region("Exact search").locator("td:nth-child(2)").allInnerTexts(),
      expected.map((it) => it.id),
    );
    assert.equal(await region("Approximate search").locator("tbody tr").count(), 10);
    await button("Measure recall").click();
    await see(/^[\d.]+%$/, region("Recall"));
    await inspect("vectors");
  },

  async "role without privileges gets an explanation"() {
    await open("Cluster");
    await page.getByRole("button", { name: "postgres @" }).click();
    await logIn("console_reader", "wrong");
    await see("password authentication failed", dialog.getByRole("alert"));
    await inspect("login");
    await logIn("console_reader", "secret");
    await see('GRANT pg_monitor TO "console_reader"');
    await inspect("denied");
    await open("Statements");
    await see("Your role sees only its own statements");
    await open("Query");
    await run("SELECT current_user");
    await see("console_reader", output);
    assert(
      !(
        await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, document.cookie]))
      ).includes("secret"),
    );
    await page.reload();
  },

  async "status 401 opens the login dialog"() {
    await page.route("**/v1/sql", (route) =>
      route.request().headers().authorization
        ? route.continue()
        : route.fulfill({ status: 401, json: { error: { message: "password needed" } } }),
    );
    await page.goto(`${base}/#cluster`);
    await page.reload();
    await logIn("postgres", "");
    await region("Shard 1").waitFor();
  },

  async "unreachable server is reported until it returns"() {
    await open("Cluster");
    await region("Shard 1").waitFor();
    await context.setOffline(true);
    await see("The server is unreachable");
    await inspect("offline");
    await context.setOffline(false);
    await page.getByText("The server is unreachable").waitFor({ state: "detached" });
  },

  async "page of another origin cannot run SQL"() {
    const server = createServer((_, response) =>
      response.setHeader("Content-Type", "text/html").end("<title>Other</title>"),
    );
    await once(server.listen(0, "127.0.0.1"), "listening");
    const other = await context.newPage();
    try {
      await other.goto(`http://127.0.0.1:${server.address().port}/`);
      const outcomes = await other.evaluate(async (target) => {
        const body = JSON.stringify({ query: "INSERT INTO console_logs VALUES (99)" });
        const send = (mode, type) =>
          fetch(target, { method: "POST", mode, body, headers: { "Content-Type": type } }).then(
            (it) => it.type,
            () => "blocked",
          );
        return [
          await send("cors", "application/json"),
          await send("cors", "text/plain"),
          await send("no-cors", "text/plain"),
        ];
      }, `${base}/v1/sql`);
      assert(!outcomes.includes("cors"), "the page could read a response");
      assert.equal(await scalar("SELECT count(*) FROM console_logs WHERE id = 99"), "0");
    } finally {
      await other.close();
      server.close().closeAllConnections();
    }
  },

  async "demo fails over without losing a write"() {
    const demo = () => fetch(`${base}/v1/demo`, { signal: AbortSignal.timeout(STEP_MS) });
    await open("Cluster");
    await region("Shard 1").waitFor();
    if ((await demo()).status === 404)
      return assert.equal(await button("Kill a leader").count(), 0);
    await button("Kill a leader").press("Enter");
    await see("Killed node");
    const { killed, verified } = await (await demo()).json();
    await see("The failover took");
    await region(`Shard ${killed.shard}`)
      .locator(".leader", { hasNotText: `Node ${killed.name}` })
      .waitFor();
    await inspect("failover");
    await see(`Node ${killed.name} restarted`);
    await until(
      "more writes are verified",
      async () => (await (await demo()).json()).verified > verified,
    );
    assert.equal(
      await page.locator(".stat", { hasText: "Lost" }).locator("strong").innerText(),
      "0",
    );
  },
};

const dimensions = Array.from({ length: 16 }, (_, n) => `sin(g * sqrt(${n + 2}.5::float8) * 1000)`);
for (const statement of [
  "CREATE TABLE console_items (id int PRIMARY KEY, name text, embedding vector(16)) WITH (shard_by = 'hash(id)')",
  `INSERT INTO console_items SELECT g, 'item ' || g, ARRAY[${dimensions}]::vector FROM generate_series(1, 2000) g`,
  "CREATE INDEX ON console_items USING hnsw (embedding vector_cosine_ops)",
  "CREATE TABLE console_logs (id int PRIMARY KEY) WITH (shard_by = 'range(id)')",
  "INSERT INTO console_logs VALUES (1), (2), (3)",
  `CREATE TABLE ${ODD_SQL} (label text PRIMARY KEY, ${ODD_SQL} vector(2))`,
  `INSERT INTO ${ODD_SQL} VALUES ('${MARKUP}', '[1,2]')`,
  "CREATE ROLE console_reader LOGIN PASSWORD 'secret'",
]) {
  await sql(statement);
}

await page.goto(base);
for (const [name, test] of Object.entries(tests)) {
  try {
    await test();
    assert.deepEqual(faults.splice(0), []);
    console.log(`ok      ${name}`);
  } catch (error) {
    process.exitCode = 1;
    console.error(`FAILED  ${name}\n${error.stack}`);
    if (screenshots)
      await page.screenshot({ path: join(screenshots, `failed ${name}.png`), fullPage: true });
    await context.setOffline(false);
    await page.reload();
  }
  await page.unrouteAll({ behavior: "ignoreErrors" });
}
await browser.close();
process.exit();
