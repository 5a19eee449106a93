#!/usr/bin/env bash
# Writes NAME_proc.tsv and NAME_operator.tsv from a PostgreSQL 15 with the extension, and prints its rows of pg_type.
# NAME is ltree, or cube, which includes earthdistance. Our OIDs are fixed: types from 9000011, and 1,000 for the
# functions and operators of each extension.
# Usage: PGHOST=... PGPORT=... PGUSER=postgres PGDATABASE=... ./generate_extension.sh NAME
set -eu
cd "$(dirname "$0")"
SETUP="create temp table ids as
  with firsts (extname, first) as (values ('ltree', 9074000), ('cube', 9075000), ('earthdistance', 9076000)),
  o as (select objid, first from pg_depend join pg_extension e on e.oid = refobjid join firsts using (extname)
        where deptype = 'e' and (extname = 'ltree') = ('$1' = 'ltree'))
  select objid, (first + row_number() over (partition by first order by objid))::int as ours from o join pg_proc on oid = objid
  union all select objid, first + 500 + row_number() over (partition by first order by objid) from o join pg_operator on oid = objid where oprname !~ '^\^'
  union all select t.oid, 9000010 + array_position('{ltree,_ltree,lquery,_lquery,ltxtquery,_ltxtquery,cube,_cube,earth,_earth}', t.typname::text)
    from o join pg_type t on objid in (t.oid, t.typelem) where t.typname !~ 'gist' group by t.oid, t.typname;
create function pg_temp.m(oid) returns int language sql as 'select coalesce((select ours from ids where objid = \$1), \$1::int)';"
run() { psql -XAtq -F $'\t' -P null='\N' -c "$SETUP" -c "$1"; }
OURS="oid in (select objid from ids)"
ARGS="(select coalesce(string_agg(pg_temp.m(t)::text, ' ' order by n), '-') from unnest(proargtypes::oid[]) with ordinality u(t, n))"
SUPPORT="proname ~ '_(in|out|recv|send)\$'"
run "select pg_temp.m(oid), proname, prokind, proisstrict::int, provolatile, 0, 0, 0, pg_temp.m(prorettype), $ARGS, '-', case when prolang = 13 then prosrc else proname::text end from pg_proc where $OURS and not $SUPPORT and 2281 <> all (proargtypes::oid[]) order by 1" > "$1_proc.tsv"
run "select pg_temp.m(oid), oprname, pg_temp.m(oprleft), pg_temp.m(oprright), pg_temp.m(oprresult), pg_temp.m(oprcode), pg_temp.m(oprcom), pg_temp.m(oprnegate), oprcanmerge::int, oprcanhash::int from pg_operator where $OURS order by 1" > "$1_operator.tsv"
COLUMNS=$(psql -XAt -c "select string_agg(case when atttypid in (24, 26) then format('pg_temp.m(%I)', attname) else attname end, ', ' order by attnum) from pg_attribute where attrelid = 'pg_type'::regclass and attnum > 0")
echo "== pg_type"
run "select $COLUMNS from pg_type where $OURS order by 1"
echo "== pg_proc_support"
run "select pg_temp.m(oid), proname, pronamespace, proowner, prolang, pg_temp.m(prorettype), $ARGS, proisstrict, provolatile, proretset, pronargs, prosrc from pg_proc where $OURS and $SUPPORT and proname !~ 'gist' order by 1"
