// The commands that create and drop keyspaces and collections.
//
// A schema change takes no parameters, so every option is validated or quoted.

import { type CallOptions, type Command, nothing, write } from "./command.js";
import { oneOf, positive } from "./error.js";
import { type Json, stringify } from "./json.js";
import { cortexqlName, cortexqlString, quoteName } from "./quote.js";
import { statement } from "./statement.js";

export interface KeyspaceOptions extends CallOptions {
  ifNotExists?: boolean;
  /** Without it, the keyspace is on one shard. */
  shardBy?: "hash" | "range";
  /** The lifetime of keys that are written without one, in milliseconds. */
  ttlMs?: number;
  /** The types of fields, such as `{ name: { type: "text", required: true }, age: "number" }`. */
  schema?: Record<string, Json>;
}

export interface CollectionOptions extends CallOptions {
  dimensions: number;
  /** The default is `cosine`. */
  metric?: "cosine" | "l2" | "dot";
  /** The default is `hnsw`. `flat` searches exactly. */
  index?: "hnsw" | "ivfflat" | "flat";
  quantize?: "int4" | "int8" | "none";
  /** Spreads the points by the hash of their IDs. Without it, the collection is on one shard. */
  shardBy?: "hash";
  ifNotExists?: boolean;
}

export function createKeyspace(name: string, options: KeyspaceOptions): Command<void> {
  const { ifNotExists, shardBy, ttlMs, schema } = options;
  let text = `CREATE KEYSPACE ${ifNotExists ? "IF NOT EXISTS " : ""}${cortexqlName(name)}`;
  if (shardBy !== undefined) text += ` SHARD BY ${oneOf("shardBy", shardBy, ["hash", "range"])}`;
  if (ttlMs !== undefined) text += ` TTL ${positive("ttlMs", ttlMs)}ms`;
  if (schema !== undefined) text += ` SCHEMA ${cortexqlString(stringify(schema))}`;
  return write(() => text, nothing);
}

export function dropKeyspace(name: string): Command<void> {
  return write(() => `DROP KEYSPACE ${cortexqlName(name)}`, nothing);
}

export function createCollection(name: string, options: CollectionOptions): Command<void> {
  const { ifNotExists, dimensions, metric = "cosine", index, quantize } = options;
  let text = `VCREATE ${ifNotExists ? "IF NOT EXISTS " : ""}${cortexqlName(name)}`;
  text += ` DIM ${positive("dimensions", dimensions)}`;
  text += ` METRIC ${oneOf("metric", metric, ["cosine", "l2", "dot"])}`;
  if (index !== undefined) text += ` INDEX ${oneOf("index", index, ["hnsw", "ivfflat", "flat"])}`;
  if (quantize !== undefined) {
    text += ` QUANTIZE ${oneOf("quantize", quantize, ["int4", "int8", "none"])}`;
  }
  return write(() => text, nothing);
}

/** Returns the options for `createCollection`. VCREATE takes its placement from the session. */
export function withPlacement(options: CollectionOptions): CallOptions {
  if (options.shardBy === undefined) return options;
  oneOf("shardBy", options.shardBy, ["hash"]);
  return {
    ...options,
    settings: { ...options.settings, "cortex.default_shard_by": "primary_key" },
  };
}

export function dropCollection(name: string): Command<void> {
  // VGET fails on any other table, which DROP TABLE alone would drop too.
  const texts = [`VGET ${cortexqlName(name)} ''`, `DROP TABLE ${quoteName(name)}`];
  const statements = texts.map((text) => statement(() => text));
  return { batches: [{ statements }], isWrite: true, decode: nothing };
}
