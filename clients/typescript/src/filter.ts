// Conditions on the fields of documents, and their text in CortexQL and SQL.
//
// Operators are methods, not members such as "$ne". So parsed JSON from a user is always data.

import { invalid } from "./error.js";
import { stringify } from "./json.js";
import { cortexqlField, metaField, type Path } from "./quote.js";
import type { Bind } from "./statement.js";
import type { Parameter } from "./values.js";

type Order = "<" | "<=" | ">" | ">=";

/** The parts of a condition that differ between the languages. */
export interface Dialect {
  /** A column that is never NULL. CortexQL has no constant conditions. */
  key: string;
  field(path: Path): string;
  exists(field: string): string;
  compare(field: string, operator: Order, value: string): string;
  like(field: string, pattern: string): string;
}

export function cortexql(key: "key" | "id"): Dialect {
  return {
    key,
    field: cortexqlField,
    exists: (field) => `EXISTS ${field}`,
    compare: (field, operator, value) => `${field} ${operator} ${value}`,
    like: (field, pattern) => `${field} LIKE ${pattern}`,
  };
}

/** The dialect for collections outside a search. Like CortexQL, it compares only equal types. */
export const COLLECTION_SQL: Dialect = {
  key: "id",
  field: metaField,
  exists: (field) => `${field} IS NOT NULL`,
  compare: (field, operator, value) =>
    `(${field} ${operator} ${value} AND jsonb_typeof(${field}) = jsonb_typeof(${value}))`,
  like: (field, pattern) =>
    `(jsonb_typeof(${field}) = 'string' AND (${field} #>> '{}') LIKE ${pattern})`,
};

interface Context {
  dialect: Dialect;
  bind: Bind;
  isNegated: boolean;
}

/** A condition on a document. `field`, `and`, `or` and `not` create it. */
export class Filter {
  readonly #write: (context: Context) => string;

  constructor(write: (context: Context) => string) {
    this.#write = write;
  }

  static write(filter: Filter, context: Context): string {
    return filter.#write(context);
  }

  /** Rejects `{ age: field("age").gt(1) }`, which would compare the field with `{}`. */
  toJSON(): never {
    throw invalid("could not encode a filter as JSON: combine filters with and() or or()");
  }
}

/** A filter, or an object whose members must equal the top-level fields of the same names. */
export type Where = Filter | Readonly<Record<string, Parameter>>;

/** A field of a document. A missing field, or a value of another type, matches no comparison. */
export class Field {
  readonly #path: Path;

  constructor(path: Path) {
    this.#path = path;
  }

  eq(value: Parameter): Filter {
    return this.#test((field, { bind }) => `${field} = ${bind(stringify(value))}::jsonb`);
  }

  /** Matches every document that `eq` does not match, also one without the field. */
  ne(value: Parameter): Filter {
    return not(this.eq(value));
  }

  lt(value: number | bigint | string | Date): Filter {
    return this.#compare("<", value);
  }

  lte(value: number | bigint | string | Date): Filter {
    return this.#compare("<=", value);
  }

  gt(value: number | bigint | string | Date): Filter {
    return this.#compare(">", value);
  }

  gte(value: number | bigint | string | Date): Filter {
    return this.#compare(">=", value);
  }

  in(values: readonly Parameter[]): Filter {
    if (values.length === 0) return or();
    return this.#test((field, { bind }) => {
      const list = values.map((value) => `${bind(stringify(value))}::jsonb`);
      return `${field} IN (${list.join(", ")})`;
    });
  }

  /** Matches a pattern of SQL's LIKE, in which `%`, `_` and `\` are special. */
  like(pattern: string): Filter {
    return this.#test((field, { dialect, bind }) => dialect.like(field, bind(pattern)));
  }

  startsWith(prefix: string): Filter {
    return this.like(`${prefix.replace(/[%_\\]/g, "\\$&")}%`);
  }

  /** Matches if the field is present, even with the value null. */
  exists(): Filter {
    return new Filter(({ dialect }) => dialect.exists(dialect.field(this.#path)));
  }

  #compare(operator: Order, value: Parameter): Filter {
    return this.#test((field, { dialect, bind }) =>
      dialect.compare(field, operator, `${bind(stringify(value))}::jsonb`),
    );
  }

  #test(write: (field: string, context: Context) => string): Filter {
    return new Filter((context) => {
      const field = context.dialect.field(this.#path);
      const test = write(field, context);
      // A test of a missing field is NULL, and so is its negation.
      return context.isNegated ? `(${context.dialect.exists(field)} AND ${test})` : test;
    });
  }
}

/** Returns the field at a path, such as `field("address", "city")` or `field("tags", 0)`. */
export function field(name: string | number, ...nested: (string | number)[]): Field {
  return new Field([name, ...nested]);
}

/** Matches if all filters match. Without filters, it matches every document. */
export function and(...filters: Where[]): Filter {
  return joined(filters, "AND", "IS NOT NULL");
}

/** Matches if any filter matches. Without filters, it matches no document. */
export function or(...filters: Where[]): Filter {
  return joined(filters, "OR", "IS NULL");
}

/** Matches exactly the documents that the filter does not match. */
export function not(filter: Where): Filter {
  return new Filter((context) => `NOT (${write(filter, { ...context, isNegated: true })})`);
}

function joined(filters: Where[], operator: string, ifEmpty: string): Filter {
  return new Filter((context) => {
    if (filters.length === 0) return `${context.dialect.key} ${ifEmpty}`;
    return `(${filters.map((it) => write(it, context)).join(` ${operator} `)})`;
  });
}

function write(where: Where, context: Context): string {
  if (where instanceof Filter) return Filter.write(where, context);
  if (!isPlainObject(where)) {
    throw invalid('a filter must be a plain object, or a condition such as field("a").eq(1)');
  }
  const terms = Object.entries(where).map(([name, value]) => field(name).eq(value));
  return write(and(...terms), context);
}

/** Another object, such as a Field or a Map, has no members and would match every document. */
function isPlainObject(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** Returns a keyword and the condition of a filter, or nothing if there is no filter. */
export function clause(
  keyword: string,
  where: Where | undefined,
  dialect: Dialect,
  bind: Bind,
): string {
  if (where === undefined) return "";
  return ` ${keyword} ${write(where, { dialect, bind, isNegated: false })}`;
}
