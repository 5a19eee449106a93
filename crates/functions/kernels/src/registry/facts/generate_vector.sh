#!/usr/bin/env bash
# Writes vector_proc.tsv, vector_operator.tsv and vector_cast.tsv from a PostgreSQL with the extension vector, and prints the
# rows of the other catalogs (crates/system-catalog/src/relations/facts) that belong to it.
# pgvector's OIDs differ from database to database; ours are fixed, and clients remember them: 9000001 types, 9001000 functions,
# 9002000 operators, 9003000 casts, 9004000 operator families and classes, 9005000 their entries, in the order of creation. For
# a newer pgvector add rows with numbers of their own.
# Usage: PGHOST=... PGPORT=... PGUSER=postgres ./generate_vector.sh
set -eu
cd "$(dirname "$0")"
SETUP="set client_min_messages = error;
create temp table ids as
  with o as (select classid::regclass::text c, objid from pg_depend where deptype = 'e' and refobjid = (select oid from pg_extension where extname = 'vector'))
  select objid, (9001000 + row_number() over (order by objid))::int as ours from o where c = 'pg_proc'
  union all select objid, 9002000 + row_number() over (order by objid) from o where c = 'pg_operator'
  union all select objid, 9003000 + row_number() over (order by objid) from o where c = 'pg_cast'
  union all select objid, 9004000 + row_number() over (order by objid) from o where c in ('pg_opclass', 'pg_opfamily')
  union all select objid, 9006000 + row_number() over (order by objid) from o where c = 'pg_am'
  union all select t.oid, ours from (values ('vector', 9000001), ('_vector', 9000002), ('halfvec', 9000003), ('_halfvec', 9000004), ('sparsevec', 9000005), ('_sparsevec', 9000006)) v(n, ours) join pg_type t on typname = n;
insert into ids select a.oid, 9005000 + row_number() over (order by a.oid) from pg_amop a join ids on objid = amopfamily;
insert into ids select a.oid, 9005500 + row_number() over (order by a.oid) from pg_amproc a join ids on objid = amprocfamily;
create function pg_temp.m(o oid) returns oid language sql as 'select coalesce((select ours from ids where objid = \$1), \$1::int)::oid';
create function pg_temp.ms(o oid[]) returns text language sql as 'select coalesce(string_agg(pg_temp.m(o)::text, '' '' order by n), ''-'') from unnest(\$1) with ordinality u(o, n)';"
run() { psql -XAtq -F $'\t' -P null='\N' -c "$SETUP" "$@"; }
OURS="oid in (select objid from ids)"
run -c "select pg_temp.m(p.oid), proname, prokind, proisstrict::int, provolatile, proretset::int, 0, 0, pg_temp.m(prorettype), pg_temp.ms(proargtypes::oid[]), '-', prosrc from pg_proc p where $OURS and proname !~ '(recv|send|_in|out|support|handler|_accum|_combine|_avg)\$' and not (pronargs = 3 and proargtypes[2] = 16) order by proname, 1" > vector_proc.tsv
run -c "select pg_temp.m(oid), oprname, pg_temp.m(oprleft), pg_temp.m(oprright), pg_temp.m(oprresult), pg_temp.m(oprcode), pg_temp.m(oprcom), pg_temp.m(oprnegate), oprcanmerge::int, oprcanhash::int from pg_operator where $OURS order by oprname, 1" > vector_operator.tsv
run -c "select pg_temp.m(oid), pg_temp.m(castsource), pg_temp.m(casttarget), pg_temp.m(castfunc), castcontext, castmethod from pg_cast where $OURS order by 1" > vector_cast.tsv
# Whole rows: every column that holds an OID is translated.
for catalog in pg_type pg_aggregate pg_am pg_opfamily pg_opclass pg_amop pg_amproc; do
  key=$([ $catalog = pg_aggregate ] && echo aggfnoid::oid || echo oid)
  columns=$(psql -XAt -c "select string_agg(case when atttypid in ('oid'::regtype, 'regproc'::regtype) and attname !~ 'owner|namespace' then format('pg_temp.m(%I::oid)', attname) else quote_ident(attname) end, ', ' order by attnum) from pg_attribute where attrelid = '$catalog'::regclass and attnum > 0")
  echo "== $catalog"
  run -c "select $columns from $catalog where $key in (select objid from ids) order by 1"
done
echo "== pg_proc_support"
run -c "select pg_temp.m(oid), proname, pronamespace, proowner, prolang, pg_temp.m(prorettype), replace(pg_temp.ms(proargtypes::oid[]), '-', ''), proisstrict, provolatile, proretset, pronargs, prosrc from pg_proc where $OURS and (proname ~ '(recv|send|_in|out|support|handler|_accum|_combine|_avg)\$' or (pronargs = 3 and proargtypes[2] = 16)) order by 1"
