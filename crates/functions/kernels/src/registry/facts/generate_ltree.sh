#!/usr/bin/env bash
# Writes ltree_proc.tsv and ltree_operator.tsv from a PostgreSQL 15 with the extension ltree, and prints its rows of pg_type.
# Our OIDs are fixed: 9000011 types, 9074001 functions, 9074501 operators.
# Usage: PGHOST=... PGPORT=... PGUSER=postgres PGDATABASE=... ./generate_ltree.sh
set -eu
cd "$(dirname "$0")"
SETUP="create temp table ids as
  with o as (select objid from pg_depend join pg_extension e on e.oid = refobjid where deptype = 'e' and extname = 'ltree')
  select objid, (9074000 + row_number() over (order by objid))::int as ours from o join pg_proc on oid = objid
  union all select objid, 9074500 + row_number() over (order by objid) from o join pg_operator on oid = objid where oprname !~ '^\^'
  union all select oid, 9000010 + array_position('{ltree,_ltree,lquery,_lquery,ltxtquery,_ltxtquery}', typname::text) from pg_type where typname ~ '^_?(ltree|lquery|ltxtquery)\$';
create function pg_temp.m(oid) returns int language sql as 'select coalesce((select ours from ids where objid = \$1), \$1::int)';"
run() { psql -XAtq -F $'\t' -P null='\N' -c "$SETUP" -c "$1"; }
OURS="oid in (select objid from ids)"
ARGS="(select string_agg(pg_temp.m(t)::text, ' ' order by n) from unnest(proargtypes::oid[]) with ordinality u(t, n))"
SUPPORT="proname ~ '_(in|out|recv|send)\$'"
run "select pg_temp.m(oid), proname, prokind, proisstrict::int, provolatile, 0, 0, 0, pg_temp.m(prorettype), $ARGS, '-', prosrc from pg_proc where $OURS and not $SUPPORT and 2281 <> all (proargtypes::oid[]) order by 1" > ltree_proc.tsv
run "select pg_temp.m(oid), oprname, pg_temp.m(oprleft), pg_temp.m(oprright), pg_temp.m(oprresult), pg_temp.m(oprcode), pg_temp.m(oprcom), pg_temp.m(oprnegate), oprcanmerge::int, oprcanhash::int from pg_operator where $OURS order by 1" > ltree_operator.tsv
COLUMNS=$(psql -XAt -c "select string_agg(case when atttypid in (24, 26) then format('pg_temp.m(%I)', attname) else attname end, ', ' order by attnum) from pg_attribute where attrelid = 'pg_type'::regclass and attnum > 0")
echo "== pg_type"
run "select $COLUMNS from pg_type where $OURS order by 1"
echo "== pg_proc_support"
run "select pg_temp.m(oid), proname, pronamespace, proowner, prolang, pg_temp.m(prorettype), $ARGS, proisstrict, provolatile, proretset, pronargs, prosrc from pg_proc where $OURS and $SUPPORT and proname !~ 'gist' order by 1"
