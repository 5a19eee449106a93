// Finds the queries that can write through a function.

import { sql } from "./api.js";
import { namesIn } from "./syntax.js";

const WRITING_BUILT_INS = ["nextval", "setval", "pg_notify"];

// Any function of a user counts, because a STABLE function can call a VOLATILE function.
const DEFINITIONS = `
  SELECT NULL AS text FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = prolang
  WHERE p.oid >= 16384 AND lanname IN ('sql', 'plpgsql') AND proname = ANY ($1::text[])
  UNION ALL SELECT coalesce(definition, '') FROM pg_catalog.pg_views
  WHERE viewname = ANY ($1::text[])
  UNION ALL SELECT coalesce(qual, '') FROM pg_catalog.pg_policies
  WHERE tablename = ANY ($1::text[])`;

/**
 * Returns false if the queries call no function that can write, also not in a view or a policy.
 * @param {string} text
 */
export async function mayCallWriter(text) {
  const seen = new Set();
  let names = namesIn(text);
  while (names.length > 0) {
    if (names.some((it) => WRITING_BUILT_INS.includes(it))) return true;
    for (const name of names) seen.add(name);
    const rows = await sql(DEFINITIONS, [[...new Set(names)]]).catch(() => null);
    if (!rows || rows.some((it) => it.text === null)) return true;
    names = rows.flatMap((it) => namesIn(it.text)).filter((it) => !seen.has(it));
  }
  return false;
}
