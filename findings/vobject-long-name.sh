#!/usr/bin/env bash
# vobject 0.9.12 (PyPI): importing contacts exported by an Android phone (vCard 2.1, quoted-printable).
#
# Expected: the library reads either all such contacts or none.
# Actual: it reads Chinese, Greek or Cyrillic names only if they are short. The format continues a line of more than 76
# characters on the next line, after "=", and nine Chinese characters are enough for that. The library then rejects the
# file with an error about the continuation line or about UTF-8.
# Advice: pass allowQP=True, which is off by default and also reads short names. Test with a long name, such as a
# company name.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib --no-deps \
    vobject==0.9.12 python-dateutil==2.9.0.post0 pytz==2025.2 six==1.17.0 || exit 2

cat > contacts.py <<'PY'
import quopri
import vobject


def card(name):
    encoded = quopri.encodestring(name.encode()).decode().replace("\n", "\r\n")
    return (
        f"BEGIN:VCARD\r\nVERSION:2.1\r\nFN;CHARSET=UTF-8;ENCODING=QUOTED-PRINTABLE:{encoded}\r\n"
        "TEL;CELL:5550100\r\nEND:VCARD\r\n"
    )


for length in 3, 12:
    for options in {}, {"allowQP": True}:
        name = "\u5f20" * length
        try:
            same = vobject.readOne(card(name), **options).fn.value == name
            print(f"{length} characters {options}: read {'correctly' if same else 'incorrectly'}")
        except (vobject.base.ParseError, UnicodeDecodeError):  # The latter if the line break splits a character.
            print(f"{length} characters {options}: rejected")
PY

expected="3 characters {}: read correctly
3 characters {'allowQP': True}: read correctly
12 characters {}: rejected
12 characters {'allowQP': True}: read correctly"
actual=$(PYTHONPATH=lib timeout 10 python3 contacts.py 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
