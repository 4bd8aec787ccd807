#!/usr/bin/env bash
# SQLite 3.50.2 (apsw 3.50.2.0, PyPI): removing a deleted message from an FTS5 table with contentless_delete=1.
#
# Expected: after `optimize` and VACUUM, the file has no token of a deleted row.
# Actual: if a merge of all segments is in progress, `optimize` only finishes that merge. The pages that the merge wrote
# before the deletion keep the token. Queries do not return the row.
# Advice: run `optimize` twice if deleted text must leave the disk.
# Observed on 2027-01-09.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib --no-deps \
    apsw==3.50.2.0 || exit 2

cat > erase.py <<'PY'
import pathlib
import apsw

for is_merging in False, True:
    path = pathlib.Path(f"{is_merging}.db")
    db = apsw.Connection(str(path))
    db.execute("CREATE VIRTUAL TABLE t USING fts5(text, content='', contentless_delete=1)")
    for first in 1, 3001:
        with db:
            for row in range(first, first + 3000):
                db.execute("INSERT INTO t (rowid, text) VALUES (?, ?)", (row, "aardvark" if row == 1 else f"w{row}"))
    if is_merging:
        db.execute("INSERT INTO t (t, rank) VALUES ('merge', -1)")
    db.execute("DELETE FROM t WHERE rowid = 1")
    for count in 1, 2:
        db.execute("INSERT INTO t (t) VALUES ('optimize'); VACUUM")
        print(f"merging: {is_merging}, optimize {count}: token in the file: {b'aardvark' in path.read_bytes()}")
PY

expected="merging: False, optimize 1: token in the file: False
merging: False, optimize 2: token in the file: False
merging: True, optimize 1: token in the file: True
merging: True, optimize 2: token in the file: False"
actual=$(PYTHONPATH=lib timeout 30 python3 erase.py 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
