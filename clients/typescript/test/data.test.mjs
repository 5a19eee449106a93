import assert from "node:assert/strict";
import test from "node:test";
import { and, CortexClient, field, not, or } from "@cortexdb/client";
import { all, db, ODD, recorded, url } from "./server.mjs";

const keysOf = (items) => items.map((item) => item.key ?? item.id).join("");

test("putMany creates the default keyspace of another database", async () => {
  await db.query("CREATE DATABASE other");
  const kv = new CortexClient({ url, database: "other" }).keyspace();
  await kv.putMany([{ key: "only here", value: 1 }]);
  assert.equal(await kv.get("only here"), 1);
  assert.equal(await db.keyspace().has("only here"), false);
});

test("conditions, counters and lifetimes apply to a key", async () => {
  const store = await db.createKeyspace("expiring", { ttlMs: 3_600_000 });
  const minutes = async (key) => Math.ceil((await store.ttl(key)) / 600_000) * 10;
  assert.equal(await store.put("a", 1, { ifValue: undefined, ttlMs: 600_000 }), true);
  assert.equal(await store.put("a", 2, { ifValue: undefined }), false);
  assert.equal(await store.put("a", 2, { ifValue: "1" }), false);
  assert.equal(await store.increment("a", 2n ** 62n), 2n ** 62n + 1n);
  await store.putMany([{ key: "b", value: 1 }]);
  await store.putMany([{ key: "c", value: 1 }], { ttlMs: 1_200_000 });
  assert.deepEqual([await minutes("a"), await minutes("b"), await minutes("c")], [10, 60, 20]);
  assert.equal(await store.expire("a", 1_800_000), true);
  assert.equal(await minutes("a"), 30);
  assert.deepEqual([await store.delete("a"), await store.delete("a")], [true, false]);
  assert.deepEqual([await store.ttl("a"), await store.expire("a", 1)], [undefined, false]);
  assert.equal(await store.put("d", 1, { ttlMs: await store.ttl("c") }), true);
  await db.keyspace().put("lasting", 1);
  assert.equal(await db.keyspace().ttl("lasting"), Number.POSITIVE_INFINITY);
});

test("scan pages through a prefix, a range and the reverse order", async () => {
  const store = await db.createKeyspace("paged", { shardBy: "hash" });
  await store.putMany(["%1", "%2", "a", "b", "c", "d"].map((key) => ({ key, value: { n: 1 } })));
  const scan = async (options) => keysOf(await all(store.scan({ pageSize: 2, ...options })));
  assert.equal(await scan({ filter: { n: 1 } }), "%1%2abcd");
  assert.equal(await scan({ prefix: "%" }), "%1%2");
  assert.equal(await scan({ range: ["a", "d"], reverse: true }), "cba");
  assert.equal(await store.deleteWhere({ prefix: "%", filter: { n: 1 } }), 2);
  assert.equal(await store.count(), 4);
});

test("filter selects the same documents in a keyspace, a search and a collection scan", async () => {
  const documents = Object.entries({
    a: { n: 1, s: "50%", "x.y": 1, tags: ["p"] },
    b: { n: 2, s: "500", x: { y: 1 }, big: 2n ** 53n + 1n },
    c: { n: "2", s: 50, big: 2n ** 53n },
    d: { n: null, s: { $ne: null }, "": true },
    e: {},
  });
  const store = await db.createKeyspace("filtered", { shardBy: "hash" });
  const points = await db.createCollection("filtered_points", {
    dimensions: 1,
    metric: "l2",
    shardBy: "hash",
  });
  const placement = "SELECT placement FROM cortex.collections WHERE collection_name = $1";
  assert.deepEqual((await db.query(placement, [points.name])).rows, [{ placement: "hash" }]);
  await store.putMany(documents.map(([key, value]) => ({ key, value })));
  await points.upsert(documents.map(([id, meta], at) => ({ id, vector: [at], meta })));
  const n = field("n");
  const cases = [
    [{}, "abcde"],
    [{ n: 2 }, "b"],
    [{ n: null }, "d"],
    [{ "x.y": 1 }, "a"],
    [{ "": true }, "d"],
    [{ s: { $ne: null } }, "d"],
    [{ big: 2n ** 53n + 1n }, "b"],
    [field("x", "y").eq(1), "b"],
    [field("tags", 0).eq("p"), "a"],
    [n.ne(2), "acde"],
    [n.lt(2), "a"],
    [n.gte("1"), "c"],
    [not(n.gt(1)), "acde"],
    [n.in([1, "2"]), "ac"],
    [n.in([]), ""],
    [n.exists(), "abcd"],
    [field("s").startsWith("50%"), "a"],
    [not(field("s").like("50_")), "cde"],
    [and(or({ n: 1 }, { n: 2 }), not(not(n.lte(1)))), "a"],
  ];
  for (const [at, [filter, expected]] of cases.entries()) {
    const found = await db.transaction((tx) => [
      tx.keyspace(store.name).page({ filter }),
      tx.collection(points.name).page({ filter }),
      tx.collection(points.name).search({ vector: [0], filter }),
    ]);
    const keys = found.map((it) => keysOf(it.items ?? it));
    assert.deepEqual(keys, [expected, expected, expected], `case ${at}: ${keys}`);
  }
  assert.equal(await points.deleteWhere({ filter: n.gte(1) }), 2);
  assert.equal(keysOf(await all(points.scan({ pageSize: 2 }))), "cde");
});

test("repeated createIndex has no effect, and names the index as the Python client does", async () => {
  const store = await db.createKeyspace("indexed");
  const points = await db.createCollection("é".repeat(30), { dimensions: 1, index: "flat" });
  for (const _ of [1, 2]) {
    await store.createIndex("b");
    await points.createIndex("b");
    await points.createTextIndex([`a"\n${"b".repeat(60)}`, 0]);
  }
  const text = "SELECT indexname FROM pg_indexes WHERE tablename IN ($1, $2) AND indexname !~ 'pkey'";
  const names = (await db.query(text, [store.name, points.name])).rows.map((it) => it.indexname);
  assert.equal(names.filter((name) => /_[0-9a-f]{12}$/.test(name)).length, 3);
  assert(names.includes(`${"é".repeat(25)}_d20ff3417ba8`), names.join());
});

test("odd names, keys and fields stay data in a keyspace", async () => {
  const [client, requests] = recorded();
  const store = await client.createKeyspace(ODD, { schema: { [ODD]: "text" } });
  await store.createIndex(ODD, { unique: true, name: `i${ODD}`, ifNotExists: true });
  const [key, value] = [`secret${ODD}`, { [ODD]: `secret${ODD}` }];
  await store.putMany([{ key, value }]);
  await assert.rejects(store.put("b", value), { code: "23505" });
  await assert.rejects(store.put("b", { [ODD]: 1 }), { code: "23514" });
  assert.deepEqual(await all(store.scan({ prefix: key, filter: value })), [{ key, value }]);
  assert((await db.listKeyspaces()).includes(ODD));
  assert(requests.every((body) => !JSON.parse(body).query.includes("secret")));
  assert.deepEqual([await db.dropKeyspace(ODD), await db.dropKeyspace(ODD)], [true, false]);
});

test("odd names, IDs and fields stay data in a collection", async () => {
  const name = `c${ODD}`;
  const points = await db.createCollection(name, { dimensions: 2, metric: "dot", index: "flat" });
  await points.createIndex([ODD, ODD]);
  await points.createTextIndex([ODD, ODD], { language: "simple" });
  const point = { id: ODD, vector: [0, 1], meta: { [ODD]: { [ODD]: `word ${ODD}` } } };
  await points.upsert([point, { id: "near", vector: [1, 0] }]);
  const filter = field(ODD, ODD).eq(`word ${ODD}`);
  assert.equal(await points.count({ filter }), 1);
  assert.deepEqual(await points.search({ vector: [0, 2], filter, withVector: true }), [
    { ...point, distance: -2 },
  ]);
  const search = { vector: [1, 0], text: `word ${ODD}`, textField: [ODD, ODD] };
  assert.equal(keysOf(await points.hybridSearch(search)), `${ODD}near`);
  assert.equal(keysOf(await points.hybridSearch({ ...search, filter: not(filter) })), "near");
  assert.deepEqual(await points.getMany(["missing", ODD]), [undefined, point]);
  assert.equal(await points.delete([ODD, "missing"]), 1);
  assert((await db.listCollections()).includes(name));
  assert.deepEqual([await db.dropCollection(name), await db.dropCollection(name)], [true, false]);
});

test("dropCollection keeps a table of another kind", async () => {
  await db.query("CREATE TABLE ordinary (id int)");
  await assert.rejects(db.dropCollection("ordinary"), { code: "42809" });
  assert.equal((await db.query("TABLE ordinary")).rowCount, 0);
});

test("upsert splits by size, and keeps each bit of a Float32Array", async () => {
  const [client, requests] = recorded();
  await db.createCollection("large", { dimensions: 256, index: "flat" });
  const points = client.collection("large");
  const vector = Float32Array.from({ length: 256 }, (_, at) => Math.sin(at) * 1.5 ** (at - 128));
  const meta = { text: "é".repeat(100_000) };
  await points.upsert([..."abcdefgg"].map((id, at) => ({ id, vector, meta: { ...meta, at } })));
  assert.equal(requests.length, 2);
  assert(requests.every((body) => Buffer.byteLength(body) < 1 << 20));
  const stored = await points.get("g");
  assert.deepEqual([Float32Array.from(stored.vector), stored.meta.at], [vector, 7]);
  assert.equal(await points.count(), 7);
});

test("failed batch reports the committed items", async () => {
  const store = await db.createKeyspace("batched", { schema: { n: "number" } });
  const entries = Array.from({ length: 1002 }, (_, n) => ({ key: `k${n}`, value: { n } }));
  entries[1001].value.n = "text";
  const expected = { code: "23514", outcome: "partial", completed: 1000 };
  await assert.rejects(store.putMany(entries), expected);
  const values = await store.getMany(entries.map((entry) => entry.key));
  assert.deepEqual(values.slice(999), [{ n: 999 }, undefined, undefined]);
});
