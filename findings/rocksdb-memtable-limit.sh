#!/usr/bin/env bash
# RocksDB, through rocksdict 0.3.29 (PyPI): limiting the memory of all memtables with `db_write_buffer_size`.
#
# Expected: a flush starts at that size, the "amount of data to build up in memtables across all column families before
# writing to disk".
# Actual: with `min_write_buffer_number_to_merge` above 1, the memtables can grow far beyond it without any flush.
# RocksDB treats the full memtables that wait for a merge as if they were already being flushed.
# Advice: keep the sum of `write_buffer_size` times that number, over all column families, below the limit.
# Observed on 2027-01-02, also with RocksDB 11.8.1.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib rocksdict==0.3.29 || exit 2

cat > fill.py <<'PY'
import time
from rocksdict import Options, Rdict

LIMIT = 16 << 20
for merged in (1, 16):
    options = Options(raw_mode=True)
    options.set_db_write_buffer_size(LIMIT)
    options.set_write_buffer_size(4 << 20)
    options.set_max_write_buffer_number(32)
    options.set_min_write_buffer_number_to_merge(merged)
    db = Rdict(f"db{merged}", options)
    for n in range(50_000):
        db[b"%08d" % n] = bytes(1000)
    while any(map(db.property_int_value, ["rocksdb.mem-table-flush-pending", "rocksdb.num-running-flushes"])):
        time.sleep(0.1)
    size = db.property_int_value("rocksdb.cur-size-all-mem-tables")
    print(f"merge {merged}:", "within the limit" if size <= LIMIT else f"{size // LIMIT} times the limit")
    db.close()
PY

expected='merge 1: within the limit
merge 16: 3 times the limit'
actual=$(PYTHONPATH=lib timeout 20 python3 fill.py 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
