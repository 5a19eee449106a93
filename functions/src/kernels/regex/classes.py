#!/usr/bin/env python3
"""Writes classes.tsv from a PostgreSQL 15 database with encoding UTF8 and ctype C.UTF-8.

Usage: PGHOST=... PGPORT=... PGUSER=postgres ./classes.py

Each line has a class name and up to eight ranges of code points. A different table changes the
results of stored index expressions, so it needs a new revision in shard-api/src/revision.rs.
"""

import pathlib
import subprocess

QUERY = """
SELECT to_hex(min(code)) || '-' || to_hex(max(code))
FROM (SELECT code, code - row_number() OVER (ORDER BY code) AS run
      FROM generate_series(1, 1114111) code
      WHERE CASE WHEN code NOT BETWEEN 55296 AND 57343 THEN chr(code) ~ '[[:{}:]]' END) members
GROUP BY run ORDER BY min(code)
"""

lines = []
for name in ("alpha", "lower", "print", "space", "upper"):
    command = ["psql", "-XAt", "-c", QUERY.format(name)]
    ranges = subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()
    lines += ["\t".join([name, *ranges[at : at + 8]]) for at in range(0, len(ranges), 8)]
pathlib.Path(__file__).with_name("classes.tsv").write_text("\n".join(lines) + "\n")
