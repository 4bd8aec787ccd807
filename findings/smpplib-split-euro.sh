#!/usr/bin/env bash
# smpplib 2.2.4 (PyPI): splitting a long text into SMS parts, for example for users without a data connection.
#
# Expected: the text is split between characters.
# Actual: it is split after 153 code units. In the GSM alphabet, the euro sign and brackets take two units, the first of
# which is an escape code. If the split falls between them, the next part starts with the second unit, which on its own
# is the letter "e". "5€" then becomes "5" and "e". An emoji in a long Chinese text is split in the same way.
# Advice: split the text yourself and pass parts that fit. The problem is rare, and tests with short texts miss it.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib smpplib==2.2.4 || exit 2

cat > parts.py <<'PY'
from smpplib.gsm import make_parts

for length in 150, 151:
    text = "x" * length + "5€ please, today"
    parts, _, _ = make_parts(text)
    # Each part starts with a 6-byte header.
    print(f"{length} characters before 5€:", " | ".join(repr(bytes(p[6:]).lstrip(b"x")) for p in parts))
PY

expected="150 characters before 5€: b'5\\x1be' | b' please, today'
151 characters before 5€: b'5\\x1b' | b'e please, today'"
actual=$(PYTHONIOENCODING=utf-8 PYTHONPATH=lib timeout 10 python3 parts.py 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
