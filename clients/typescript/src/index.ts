// The public interface of the package. docs/typescript.md describes it for users.

export { CortexClient, type ClientOptions } from "./client.js";
export type * from "./collection.js";
export type { CallOptions, IndexOptions, Step } from "./command.js";
export type * from "./database.js";
export { CortexError, type Outcome } from "./error.js";
export { and, type Field, field, type Filter, not, or, type Where } from "./filter.js";
export type { Notice, Settings } from "./http.js";
export type { Json } from "./json.js";
export type * from "./keyspace.js";
export type { Page, PageOptions } from "./page.js";
export { type Path, quoteName } from "./quote.js";
export type { CollectionOptions, KeyspaceOptions } from "./schema.js";
export type { Transaction, TransactionOptions } from "./transaction.js";
export type { Column, Parameter, Result, Row, Vector } from "./values.js";
