#!/usr/bin/env bash
# Writes what PostgreSQL 15 says of its functions beside their signatures, for those in crates/functions/kernels/src/registry/facts/pg_proc.tsv:
# pg_proc_arguments.tsv, where arguments have names (OID, types, modes, names, as shown, as identity);
# pg_proc_traits.tsv, what stands between LANGUAGE and AS in their definitions, with the OIDs that have it.
# Usage: PGHOST=... PGPORT=... PGUSER=postgres ./generate_proc.sh
set -eu
cd "$(dirname "$0")"
OURS=$(cut -f1 ../../../../../crates/functions/kernels/src/registry/facts/pg_proc.tsv | paste -sd,)
run() { psql -XAt -F $'\t' -P null='\N' -c "$1"; }
run "select oid, proallargtypes, proargmodes, proargnames, pg_get_function_arguments(oid), pg_get_function_identity_arguments(oid) from pg_proc where oid in ($OURS) and proargnames is not null order by 1" > pg_proc_arguments.tsv
run "select traits, string_agg(oid::text, ' ' order by oid) from (select oid, trim(substring(pg_get_functiondef(oid) from E'LANGUAGE internal\n([^\n]*)\nAS')) traits from pg_proc where oid in ($OURS) and prokind in ('f', 'w')) t where traits is not null group by 1 order by 1" > pg_proc_traits.tsv
