#!/usr/bin/env bash
# Writes hstore_proc.tsv, hstore_operator.tsv and hstore_cast.tsv from a PostgreSQL with the extension hstore, and prints the
# rows of the other catalogs (crates/system-catalog/src/relations/facts) that belong to it.
# Its OIDs differ from database to database; ours are fixed, and clients remember them: 9000009 types, 9040000 functions, 9041000
# operators, 9042000 casts, 9043000 operator family and class, 9044000 their entries. Rows of a newer hstore get numbers behind them.
# Left out is what needs composite types or other indexes than btree.
# Usage: PGHOST=... PGPORT=... PGUSER=postgres PGDATABASE=... ./generate_hstore.sh
set -eu
cd "$(dirname "$0")"
SETUP="set client_min_messages = error;
create temp table ids as
  with o as (select classid::regclass::text c, objid from pg_depend where deptype = 'e' and refobjid = (select oid from pg_extension where extname = 'hstore')),
  p as (select objid, proname from o join pg_proc on oid = objid where c = 'pg_proc' and 2249 <> all (proargtypes::oid[])
    and proname !~ '^(ghstore|gin|hstore_hash|hstore_version|hstore_to_matrix|populate_record)')
  select objid, (9040000 + row_number() over (order by objid))::int as ours from p
  union all select objid, 9041000 + row_number() over (order by objid) from o join pg_operator on oid = objid where c = 'pg_operator' and oprcode in (select objid from p)
  union all select objid, 9042000 + row_number() over (order by objid) from o where c = 'pg_cast'
  union all select oid, 9040042 from pg_proc where proname = 'hstore_to_matrix'
  union all select oid, 9041019 from pg_operator where oprname = '%#'
  union all select oid, 9043001 from pg_opfamily where opfname = 'btree_hstore_ops'
  union all select oid, 9043002 from pg_opclass where opcname = 'btree_hstore_ops'
  union all select oid, ours from (values ('hstore', 9000009), ('_hstore', 9000010)) v(n, ours) join pg_type on typname = n;
insert into ids select a.oid, 9044000 + row_number() over (order by a.oid) from pg_amop a join ids on objid = amopfamily;
insert into ids select a.oid, 9044500 + row_number() over (order by a.oid) from pg_amproc a join ids on objid = amprocfamily;
create function pg_temp.m(o oid) returns oid language sql as 'select coalesce((select ours from ids where objid = \$1), \$1::int)::oid';
create function pg_temp.ms(o oid[]) returns text language sql as 'select coalesce(string_agg(pg_temp.m(o)::text, '' '' order by n), ''-'') from unnest(\$1) with ordinality u(o, n)';"
run() { psql -XAtq -F $'\t' -P null='\N' -c "$SETUP" "$@"; }
OURS="oid in (select objid from ids)"
SUPPORT="'^hstore_(in|out|recv|send|subscript_handler)\$'"
run -c "select pg_temp.m(oid), proname, prokind, proisstrict::int, provolatile, proretset::int, 0, 0, pg_temp.m(prorettype), pg_temp.ms(proargtypes::oid[]), coalesce((select string_agg(n||':'||t, ' ' order by o) from unnest(proallargtypes,proargmodes,proargnames) with ordinality u(t,m,n,o) where m = 'o'),'-'), prosrc from pg_proc where $OURS and proname !~ $SUPPORT order by 1" > hstore_proc.tsv
run -c "select pg_temp.m(oid), oprname, pg_temp.m(oprleft), pg_temp.m(oprright), pg_temp.m(oprresult), pg_temp.m(oprcode), pg_temp.m(oprcom), pg_temp.m(oprnegate), oprcanmerge::int, oprcanhash::int from pg_operator where $OURS order by 1" > hstore_operator.tsv
run -c "select pg_temp.m(oid), pg_temp.m(castsource), pg_temp.m(casttarget), pg_temp.m(castfunc), castcontext, castmethod from pg_cast where $OURS order by 1" > hstore_cast.tsv
# Whole rows: every column that holds an OID is translated.
for catalog in pg_type pg_opfamily pg_opclass pg_amop pg_amproc; do
  columns=$(psql -XAt -c "select string_agg(case when atttypid in ('oid'::regtype, 'regproc'::regtype) and attname !~ 'owner|namespace' then format('pg_temp.m(%I::oid)', attname) else quote_ident(attname) end, ', ' order by attnum) from pg_attribute where attrelid = '$catalog'::regclass and attnum > 0")
  echo "== $catalog"
  run -c "select $columns from $catalog where $OURS order by 1"
done
echo "== pg_proc_support"
run -c "select pg_temp.m(oid), proname, pronamespace, proowner, prolang, pg_temp.m(prorettype), replace(pg_temp.ms(proargtypes::oid[]), '-', ''), proisstrict, provolatile, proretset, pronargs, prosrc from pg_proc where $OURS and proname ~ $SUPPORT order by 1"
echo "== pg_proc_arguments"
run -c "select pg_temp.m(oid), (select array_agg(pg_temp.m(t) order by n) from unnest(proallargtypes) with ordinality u(t, n)), proargmodes, proargnames, pg_get_function_arguments(oid), pg_get_function_identity_arguments(oid) from pg_proc where $OURS and proargnames is not null order by 1"
