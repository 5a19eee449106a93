#!/bin/sh
# Writes classes.tsv from a PostgreSQL 15 database with encoding UTF8 and ctype C.UTF-8.
#
#   PGHOST=... PGPORT=... PGUSER=postgres ./classes.sh
#
# Each line has a class name and up to eight ranges of code points. A different table changes the
# results of stored index expressions, so it needs a new revision in crates/shard-api/src/revision.rs.
set -eu
psql -XAt -v ON_ERROR_STOP=1 >"$(dirname "$0")/classes.tsv" <<'SQL'
WITH members AS (
  SELECT name, code, code - row_number() OVER (PARTITION BY name ORDER BY code) AS run
  FROM unnest(ARRAY['alpha', 'lower', 'print', 'space', 'upper']) name,
    generate_series(1, 1114111) code
  WHERE CASE WHEN code NOT BETWEEN 55296 AND 57343 THEN chr(code) ~ ('[[:' || name || ':]]') END
), ranges AS (
  SELECT name, to_hex(min(code)) || '-' || to_hex(max(code)) AS codes,
    row_number() OVER (PARTITION BY name ORDER BY min(code)) - 1 AS n
  FROM members GROUP BY name, run
)
SELECT name || E'\t' || string_agg(codes, E'\t' ORDER BY n)
FROM ranges GROUP BY name, n / 8 ORDER BY name, n / 8
SQL
