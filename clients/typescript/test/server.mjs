// The clients of the server under test, and proxies that break or repeat its requests.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect, createServer as createTcpServer } from "node:net";
import { pipeline } from "node:stream";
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
  return listen(t, server);
}

/** Starts a proxy that sends each request twice, and returns the second response, as Chromium can. */
export async function resendingProxy(t) {
  const server = createServer(async (request, response) => {
    const { method, headers: all } = request;
    const headers = Object.entries(all).filter(([name]) => /^(content-type|cortex-)/.test(name));
    const init = { method, headers, body: (await text(request)) || undefined };
    await (await fetch(url + request.url, init)).text();
    const reply = await fetch(url + request.url, init);
    response.writeHead(reply.status, { Date: reply.headers.get("Date") }).end(await reply.text());
  });
  return listen(t, server);
}

/** Starts a TCP proxy. Returns its URL, and the sockets of its clients. */
export async function tcpProxy(t) {
  const sockets = [];
  const server = createTcpServer((socket) => {
    sockets.push(socket);
    pipeline(socket, connect(new URL(url).port, "127.0.0.1"), socket, () => {});
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return [`http://127.0.0.1:${server.address().port}`, sockets];
}

async function listen(t, server) {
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
