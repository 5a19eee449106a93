#!/usr/bin/env bash
# Writes single_byte.txt from a PostgreSQL 15: for each of its encodings of one byte the characters of the bytes 0x80 to 0xff, as
# hexadecimal code points; `-` where there is none. Usage: PGHOST=... PGPORT=... PGUSER=postgres ./generate.sh
set -eu
cd "$(dirname "$0")"
psql -XAtq -F' ' > single_byte.txt <<'SQL'
create function pg_temp.decoded(b bytea, e text) returns int language plpgsql as
  $$ begin return ascii(convert_from(b, e)); exception when others then return null; end $$;
select e, string_agg(coalesce(to_hex(pg_temp.decoded(decode(to_hex(b), 'hex'), e)), '-'), ' ' order by b)
from (select i, pg_encoding_to_char(i) e from generate_series(8, 34) i) n, generate_series(128, 255) b group by i, e order by i;
SQL
