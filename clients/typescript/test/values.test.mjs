import assert from "node:assert/strict";
import test from "node:test";
import { quoteName } from "@cortexdb/client";
import { db, ODD, recorded } from "./server.mjs";

test("query keeps the precision and the type of each value", async () => {
  const cases = [
    ["int8", -(2n ** 63n)],
    ["int8[]", [[2n ** 53n + 1n, null]]],
    ["numeric", "12345678901234567890.123456789012345678900"],
    ["float8", 2 ** 70],
    ["float8[]", [Number.NaN, Number.NEGATIVE_INFINITY, 0.1]],
    ["bytea", new Uint8Array([0, 92, 255])],
    ["bytea[]", [new Uint8Array(), new Uint8Array([1])]],
    ["text[]", [ODD, "NULL", null]],
    ["jsonb", { id: 2n ** 64n, text: '": 12345678901234567890' }],
    ["bool", false],
  ];
  const list = cases.map(([type], at) => `$${at + 1}::${type}`).join(", ");
  const values = cases.map(([, value]) => value);
  assert.deepEqual(Object.values((await db.query(`SELECT ${list}`, values)).rows[0]), values);
});

test("query accepts a Date, a Float32Array and a quoted name", async () => {
  const text = `SELECT extract(epoch FROM $1::timestamptz)::float8 AS at,
    $2::vector AS ${quoteName(ODD)}, 1::int8 AS __proto__`;
  const { rows } = await db.query(text, [new Date(1500), new Float32Array([0.1, -2])]);
  assert.deepEqual(rows, [{ at: 1.5, [ODD]: [0.1, -2], ["__proto__"]: 1n }]);
});

test("bytes survive the escape format", async () => {
  const bytes = new Uint8Array([92, 120, 65, 66, 0, 92, 49, 50, 51, 255, 10]);
  const options = { settings: { bytea_output: "escape" } };
  const values = [bytes, [bytes, new Uint8Array()]];
  const { rows } = await db.query("SELECT $1::bytea AS a, $2::bytea[] AS b", values, options);
  assert.deepEqual(Object.values(rows[0]), values);
});

test("list with NaN or bytes is not stored as JSON strings", async () => {
  for (const list of [[Number.NaN], [[new Uint8Array([1])]]]) {
    await assert.rejects(db.query("SELECT $1::jsonb", [list]), { code: "22P02" });
  }
});

test("large number is an exact bigint parameter", async () => {
  const { rows } = await db.query("SELECT $1::bigint AS a, $2::text AS b", [2 ** 60, 2 ** 53]);
  assert.deepEqual(rows, [{ a: 2n ** 60n, b: "9007199254740992" }]);
  assert.equal(await db.keyspace().increment("large", 2 ** 53 + 2), 2n ** 53n + 2n);
});

test("Date outside the years 1 to 9999 keeps its time", async () => {
  for (const text of ["+012345-06-07T08:09:10Z", "0000-01-01T00:00:00Z", "-000043-03-15T00:00:00Z"]) {
    const date = new Date(text);
    const { rows } = await db.query("SELECT extract(epoch FROM $1::timestamptz) AS at", [date]);
    assert.equal(rows[0].at * 1000, date.getTime());
  }
});

test("keyspace returns each kind of value unchanged", async () => {
  const store = await db.createKeyspace("kinds");
  const large = [2n ** 53n, -(10n ** 30n), 2 ** 53, -6.02e23, Number.MAX_VALUE, 5e-324];
  const document = JSON.parse('{"__proto__": {"a": [0.12345678901234568]}}');
  const values = [
    "1",
    1,
    "null",
    null,
    "",
    ODD,
    false,
    [],
    large,
    document,
    new Uint8Array([0, 1]),
  ];
  const keys = values.map((_, at) => `k${at}`);
  await store.putMany(values.map((value, at) => ({ key: keys[at], value })));
  assert.deepEqual(await store.getMany([...keys, "missing"]), [...values, undefined]);
  for (const [at, value] of values.entries()) {
    assert.equal(await store.put(keys[at], value, { ifValue: value }), true);
    assert.deepEqual(await store.get(keys[at]), value);
  }
});

test("invalid argument fails with 22023 before any request", async () => {
  const [client, requests] = recorded();
  const [store, points] = [client.keyspace(), client.collection("points")];
  const cycle = [];
  cycle.push(cycle);
  const values = [undefined, Number.NaN, new Map(), { a: new Uint8Array(1) }, [() => {}], cycle];
  const calls = [
    ...values.map((value) => store.put("a", value)),
    store.get(undefined),
    store.put("a", 1, { ttlMs: 0 }),
    store.putMany([{ key: "a", value: 1 }], { ttlMs: 1e14 }),
    store.putMany({ a: 1 }),
    store.getMany("a"),
    points.delete("a"),
    client.query("SELECT $1", "a"),
    store.deleteWhere({ prefix: undefined }),
    store.deleteWhere({ filter: { owner: undefined } }),
    store.deleteWhere({ filter: new Map([["a", 1]]) }),
    points.deleteWhere({}),
    points.upsert([{ id: "a", vector: [Number.NaN] }]),
    client.query("SELECT $1", [undefined]),
    client.createKeyspace("é".repeat(32)),
    client.createCollection("a", { dimensions: "1 METRIC l2 --" }),
    client.createCollection("a", { dimensions: 1, metric: "l2; SELECT 1" }),
  ];
  await Promise.all(calls.map((call) => assert.rejects(call, { code: "22023" })));
  assert.throws(() => recorded({ url: "http://u:100%@127.0.0.1" }), { code: "22023" });
  assert.deepEqual(requests, []);
});
