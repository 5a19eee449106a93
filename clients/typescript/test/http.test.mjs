import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import test from "node:test";
import { CortexClient } from "@cortexdb/client";
import { db, proxy, recorded, resendingProxy, url } from "./server.mjs";

const BROKEN_RESPONSES = {
  "closed connection": (response) => response.destroy(),
  "truncated body": (response, body) => response.write(body.slice(0, 9), () => response.destroy()),
  "gateway timeout": (response) => response.writeHead(504).end("<h1>Timeout</h1>"),
  "foreign JSON": (response) => response.writeHead(502).end('{"error": {"code": "bad_gateway"}}'),
  redirect: (response) => response.writeHead(307, { Location: "/v1/sql" }).end(),
};

for (const [name, respond] of Object.entries(BROKEN_RESPONSES)) {
  test(`${name} after a commit is unknown, and is not retried`, async (t) => {
    await db.keyspace().put(name, 0);
    const client = new CortexClient({ url: await proxy(t, respond) });
    const call = client.transaction((tx) => tx.keyspace().increment(name));
    await assert.rejects(call, { code: "40003", outcome: "unknown" });
    assert.equal(await db.keyspace().get(name), 1);
    await assert.rejects(client.keyspace().get(name), { code: "08006", outcome: "not_committed" });
  });
}

test("resent write runs once in a browser, and is unknown", async (t) => {
  const node = Object.getOwnPropertyDescriptor(globalThis, "navigator");
  const value = { userAgent: "Mozilla/5.0" };
  Object.defineProperty(globalThis, "navigator", { value, configurable: true });
  const client = new CortexClient({ url: await resendingProxy(t) });
  Object.defineProperty(globalThis, "navigator", node ?? { value: undefined });
  const unknown = { code: "40003", outcome: "unknown", status: 409 };
  await assert.rejects(client.keyspace().increment("resent"), unknown);
  await assert.rejects(client.transaction((tx) => tx.keyspace().increment("resent")), unknown);
  assert.equal(await client.keyspace().get("resent"), 2);
});

test("request keys work with a wrong clock, and each attempt has its own", async (t) => {
  const now = Date.now;
  t.mock.method(Date, "now", () => now() - 86_400_000);
  const [client, requests] = recorded({ requestKeys: true, maxAttempts: 2 });
  assert.equal(await client.keyspace().increment("late clock"), 1n);
  const conflict = "DO $$ BEGIN RAISE serialization_failure; END $$";
  await assert.rejects(client.transaction((tx) => tx.query(conflict)), { code: "40001" });
  // The first request reads the clock.
  assert.equal(requests.length, 4);
});

test("refused connection fails with 08001", async () => {
  // The port of a client socket is reserved, and has no listener.
  const socket = connect(new URL(url).port, "127.0.0.1");
  await once(socket, "connect");
  try {
    const call = new CortexClient({ url: `http://127.0.0.1:${socket.localPort}` }).query("");
    await assert.rejects(call, { code: "08001", outcome: "not_committed" });
  } finally {
    socket.destroy();
  }
});

test("failed TLS handshake fails with 08001", async () => {
  const call = new CortexClient({ url: url.replace("http:", "https:") }).query("");
  await assert.rejects(call, { code: "08001", outcome: "not_committed" });
});

test("exception in onNotice does not reject a committed call", async (t) => {
  const logged = t.mock.method(console, "error", () => {});
  const client = new CortexClient({ url, onNotice: () => assert.fail() });
  assert.equal((await client.query("DO $$ BEGIN RAISE NOTICE 'a'; END $$")).command, "DO");
  assert.equal(logged.mock.callCount(), 1);
});

test("more calls than the server has connections all succeed", async () => {
  const kv = db.keyspace();
  await kv.put("crowded", 0);
  const calls = Array.from({ length: 400 }, () => kv.increment("crowded"));
  const controller = new AbortController();
  const waiting = kv.increment("crowded", 1, controller);
  controller.abort(new RangeError());
  await assert.rejects(waiting, RangeError);
  await Promise.all(calls);
  assert.equal(await kv.get("crowded"), 400);
});

test("request that a busy server has rejected is sent again", async () => {
  let nBusy = 3;
  const busy = () =>
    Response.json({ error: { code: "53300" } }, { status: 503, headers: { "Retry-After": "0" } });
  const flaky = async (address, init) => (nBusy-- > 0 ? busy() : fetch(address, init));
  const client = new CortexClient({ url, fetch: flaky, maxAttempts: 2 });
  await assert.rejects(client.query("SELECT 1"), { code: "53300", outcome: "not_committed" });
  assert.equal((await client.query("SELECT 1")).rowCount, 1);
});

test("timeout of Node.js names its remedy", async () => {
  const cause = { code: "UND_ERR_HEADERS_TIMEOUT" };
  const client = new CortexClient({ url, fetch: () => Promise.reject(new TypeError("", { cause })) });
  await assert.rejects(client.query("SELECT 1"), { code: "40003", hint: /300 s/ });
});

test("error of a script that can commit is unknown", async () => {
  for (const [text, outcome] of [
    ["SELECT 1; COMMIT; SELECT 1 / 0", "unknown"],
    ["BEGIN; -- a\nend; SELECT 1 / 0", "unknown"],
    ["DO $$ BEGIN COMMIT; PERFORM 1 / 0; END $$", "unknown"],
    ["DO $$ BEGIN PERFORM 1 / 0; END $$", "not_committed"],
    ["SELECT CASE WHEN true THEN 1 END; SELECT 1 / 0", "not_committed"],
  ]) {
    await assert.rejects(db.query(text), { code: "22012", outcome }, text);
  }
});

test("abort is unknown only for a write that was sent", async (t) => {
  let controller;
  const reason = new RangeError();
  const [client, requests] = recorded({ url: await proxy(t, () => controller.abort(reason)) });
  const kv = client.keyspace();
  await assert.rejects(kv.put("aborted", 1, { signal: AbortSignal.abort(reason) }), RangeError);
  assert.deepEqual(requests, []);
  controller = new AbortController();
  await assert.rejects(kv.get("aborted", controller), RangeError);
  controller = new AbortController();
  await assert.rejects(kv.put("aborted", 1, controller), { code: "40003", cause: reason });
});

test("error after the first rows rejects the call", async () => {
  const text = "SELECT repeat('x', 100000); SELECT 1 / 0";
  await assert.rejects(db.query(text), { code: "22012", status: 200 });
});

test("request above 16 MB fails with 54000 without being sent", async () => {
  const [client, requests] = recorded();
  await assert.rejects(client.keyspace().put("a", "x".repeat(16 << 20)), { code: "54000" });
  assert.deepEqual(requests, []);
});

test("login, settings and notices reach their destination", async () => {
  await db.query(`CREATE ROLE "rené" LOGIN PASSWORD 'pä:ss'`);
  const notices = [];
  const client = new CortexClient({
    url: url.replace("//", "//ren%C3%A9:p%C3%A4%3Ass@"),
    settings: { "hnsw.ef_search": 50, statement_timeout: "1h" },
    onNotice: (notice) => notices.push(notice.message),
  });
  const text = `DO $$ BEGIN RAISE NOTICE 'hello'; END $$; SELECT current_user AS name,
    current_setting('hnsw.ef_search') AS ef, current_setting('statement_timeout') AS timeout`;
  const { rows } = await client.query(text, [], { settings: { "hnsw.ef_search": 60 } });
  assert.deepEqual([rows, notices], [[{ name: "rené", ef: "60", timeout: "1h" }], ["hello"]]);
  const wrong = new CortexClient({ url, user: "rené", password: "wrong" });
  await assert.rejects(wrong.query("SELECT 1"), { code: "28P01", status: 401 });
});
