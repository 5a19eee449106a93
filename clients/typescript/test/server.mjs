// The clients of the server under test, and a proxy that breaks its responses.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { CortexClient } from "@cortexdb/client";

export const url = process.env.CORTEX_URL;
assert(url, "CORTEX_URL is not set; start the tests with run.mjs");

export const db = new CortexClient({ url });

/** Text that would end a quoted name, a string, a path or a statement if it were not escaped. */
export const ODD = `a"'\\"; -- $1 /* {é,😀}.[0]\n\\`;

/** Returns a client, and the list of the request bodies that it sends. */
export function recorded(options = {}) {
  const requests = [];
  const record = (address, init) => {
    requests.push(init.body);
    return fetch(address, init);
  };
  return [new CortexClient({ url, fetch: record, ...options }), requests];
}

/** Starts a proxy that forwards each request, and lets `respond` handle the server's reply. */
export async function proxy(t, respond) {
  const server = createServer(async (request, response) => {
    const init = { method: "POST", headers: { "Content-Type": "application/json" } };
    const reply = await fetch(`${url}/v1/sql`, { ...init, body: await text(request) });
    respond(response, await reply.text());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/** Waits until a query returns a row. */
export async function until(query) {
  const deadline = Date.now() + 60_000;
  while ((await db.query(query)).rowCount === 0) {
    assert(Date.now() < deadline, `no row from ${query}`);
    await sleep(20);
  }
}

export async function all(iterator) {
  const items = [];
  for await (const item of iterator) items.push(item);
  return items;
}
