#!/usr/bin/env python3
"""Writes letters.tsv from a PostgreSQL 15 whose database has the encoding UTF8 and the ctype C.UTF-8.

Usage: PGHOST=... PGPORT=... PGUSER=postgres ./letters.py

Columns: what it is, first and last character, step, distance to the other case. A new table changes what functions mean:
indexes that were made with the last one need another number in crates/shard-api/src/revision.rs.
"""

import pathlib
import subprocess

CHARACTERS = "generate_series(1, 1114111) i WHERE i NOT BETWEEN 55296 AND 57343"


def ask(query):
    command = ["psql", "-XAt", "-F", " ", "-c", query]
    answer = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    return [[int(field) for field in line.split()] for line in answer.splitlines()]


def ranges(distances):
    """Joins neighbours in steps of one or two that are equally far from their other case."""
    found = []
    for code, distance in sorted(distances.items()):
        if found:
            first, last, step, other = found[-1]
            if other == distance and code - last in ((step,) if step else (1, 2)):
                found[-1] = (first, code, code - last, distance)
                continue
        found.append((code, code, 0, distance))
    return [(first, last, step or 1, distance) for first, last, step, distance in found]


def main():
    lines = []
    for name in ("lower", "upper"):
        pairs = ask(f"SELECT i, ascii({name}(chr(i))) FROM {CHARACTERS} AND {name}(chr(i)) <> chr(i)")
        for first, last, step, distance in ranges({code: other - code for code, other in pairs}):
            lines.append(f"{name}\t{first:x}\t{last:x}\t{step}\t{distance}")
    # What follows a letter or digit is inside of a word.
    words = ask(f"SELECT i FROM {CHARACTERS} AND initcap(chr(i) || 'a') LIKE '%a'")
    runs = []
    for (code,) in words:
        if runs and runs[-1][1] == code - 1:
            runs[-1][1] = code
        else:
            runs.append([code, code])
    lines += [f"word\t{first:x}\t{last:x}\t1\t0" for first, last in runs]
    pathlib.Path(__file__).with_name("letters.tsv").write_text("\n".join(lines) + "\n")


main()
