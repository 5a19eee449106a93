// Checks the installed declarations. The file is compiled, and never run.

import { CortexClient, field, type Result } from "@cortexdb/client";

type Equal<A, B> =
  (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function typeOf<A>(value: A): { is<B>(proof: Equal<A, B>): void };

interface User {
  name: string;
}

const db = new CortexClient();
const users = db.keyspace<User>("users");
const notes = db.collection<User>("notes");

typeOf(await users.get("a")).is<User | undefined>(true);
typeOf((await notes.search({ vector: new Float32Array(1) }))[0].meta).is<User>(true);
typeOf(await db.transaction((tx) => tx.keyspace().increment("a"))).is<bigint>(true);
typeOf(
  await db.transaction((tx) => [tx.keyspace<User>().get("a"), tx.query<User>("TABLE users")]),
).is<[User | undefined, Result<User>]>(true);
typeOf(await db.transaction((tx) => ["a"].map((key) => tx.keyspace().has(key)))).is<boolean[]>(
  true,
);
await db.collection("untyped").upsert([{ id: "a", vector: [1] }]);

// @ts-expect-error The value has another type.
await users.put("a", { name: 1 });
// @ts-expect-error The type of the metadata does not allow null.
await notes.upsert([{ id: "a", vector: [1] }]);
// @ts-expect-error A field is not a condition.
await users.count({ filter: field("name") });
// @ts-expect-error The callback cannot be async.
await db.transaction(async (tx) => tx.keyspace().get("a"));
// @ts-expect-error The operation is not part of the transaction.
await db.transaction(() => [users.get("a")]);
await db.transaction((tx) => {
  // @ts-expect-error A scan needs several requests.
  tx.keyspace().scan();
});
