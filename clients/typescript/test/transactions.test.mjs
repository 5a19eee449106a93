import assert from "node:assert/strict";
import test from "node:test";
import { db, recorded, tcpProxy, until } from "./server.mjs";

const raise = (code) => `DO $$ BEGIN RAISE 'failed' USING ERRCODE = '${code}'; END $$`;

test("transaction is retried after a concurrent update causes 40001", async (t) => {
  const store = await db.createKeyspace("contended");
  await store.put("n", 0);
  // The lock holds the transaction between its snapshot and its write.
  const holder = new AbortController();
  t.after(() => holder.abort());
  const hold = db.query("SELECT pg_advisory_lock(7); SELECT pg_sleep(120)", [], holder);
  const released = assert.rejects(hold, { code: "40003" });
  await until("SELECT FROM pg_locks WHERE locktype = 'advisory' AND granted");

  const codes = [];
  const [client] = recorded({
    async fetch(address, init) {
      const response = await fetch(address, init);
      codes.push((await response.clone().json()).error?.code);
      return response;
    },
  });
  const done = client.transaction(
    (tx) => {
      const before = tx.keyspace("contended").get("n");
      tx.query("SELECT pg_advisory_xact_lock(7)");
      return [before, tx.keyspace("contended").increment("n")];
    },
    { isolation: "repeatable read" },
  );
  await until("SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted");
  await store.increment("n", 10);
  holder.abort();
  await released;
  assert.deepEqual(await done, [10, 11n]);
  assert.deepEqual(codes, ["40001", undefined]);
});

for (const [code, outcome, nAttempts] of [
  ["40001", "not_committed", 3],
  ["40P01", "not_committed", 3],
  ["CX001", "partial", 1],
  ["40003", "unknown", 1],
  ["XX000", "unknown", 1],
  ["58000", "not_committed", 1],
]) {
  test(`transaction that fails with ${code} has ${nAttempts} of 3 attempts`, async () => {
    const [client, requests] = recorded();
    const call = client.transaction((tx) => tx.query(raise(code)), { maxAttempts: 3 });
    await assert.rejects(call, { name: "CortexError", code, outcome });
    assert.equal(requests.length, nAttempts);
  });
}

test("connection that is lost while COMMIT waits is unknown, and is not retried", async (t) => {
  await db.query(`CREATE TABLE waits (id int PRIMARY KEY);
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS
      $$ BEGIN PERFORM pg_advisory_xact_lock(8); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON waits
      DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()`);
  const holder = new AbortController();
  t.after(() => holder.abort());
  db.query("SELECT pg_advisory_lock(8); SELECT pg_sleep(120)", [], holder).catch(() => {});
  const lock = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 8";
  await until(`${lock} AND granted`);

  const [url, sockets] = await tcpProxy(t);
  const [client, requests] = recorded({ url });
  const call = client.transaction((tx) => tx.query("INSERT INTO waits VALUES (1)"));
  await until(`${lock} AND NOT granted`);
  for (const socket of sockets) socket.destroy();
  await assert.rejects(call, { code: "40003", outcome: "unknown" });
  assert.equal(requests.length, 1);
});

test("script that commits before a conflict is not retried", async () => {
  const [client, requests] = recorded();
  const script = `BEGIN; INCR "script"; COMMIT; ${raise("40001")}`;
  await db.keyspace().put("script", 0);
  await assert.rejects(client.query(script), { code: "40001" });
  assert.deepEqual([requests.length, await db.keyspace().get("script")], [1, 1]);
});

test("failed transaction rolls back, and names the failed operation", async () => {
  const call = db.transaction((tx) => {
    tx.keyspace().putMany([{ key: "rolled back", value: 1 }]);
    tx.keyspace().putMany([]);
    tx.query("SELECT 1 / $1::int", [0]);
  });
  await assert.rejects(call, { code: "22012", index: 2, status: 400 });
  assert.equal(await db.keyspace().has("rolled back"), false);
});

test("misused callback sends nothing", async () => {
  const [client, requests] = recorded();
  const callbacks = [
    async (tx) => {
      await tx.keyspace().get("a");
      tx.keyspace().put("a", 1);
    },
    (tx) => [tx.keyspace().put("a", 1), "text"],
    (tx) => tx.keyspace().put("a", 1, { settings: { statement_timeout: 1 } }),
  ];
  for (const it of callbacks) await assert.rejects(client.transaction(it), { code: "22023" });
  assert.deepEqual(requests, []);
});

test("abort between two attempts rejects with the reason of the signal", async () => {
  const controller = new AbortController();
  const [client] = recorded({
    async fetch(address, init) {
      const response = await fetch(address, init);
      const copy = new Response(await response.text(), response);
      controller.abort(new RangeError());
      return copy;
    },
  });
  const call = client.transaction((tx) => tx.query(raise("40001")), controller);
  await assert.rejects(call, RangeError);
});
