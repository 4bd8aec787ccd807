#!/usr/bin/env bash
# fail2ban 1.0.2-2 (Debian): a filter for a server that logs JSON.
#
# Expected: a failregex is matched against the unmodified log line.
# Actual: fail2ban first removes the timestamp, wherever it is in the line. A pattern that includes the timestamp never
# matches. A pattern with "time":"" matches, although no log line contains that text. Unanchored patterns are not
# affected, but patterns that cover the whole line, as recommended, silently match nothing.
# Advice: omit the timestamp from the pattern, and test it with `fail2ban-regex` instead of a generic regex tester.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 apt-get download -qq fail2ban=1.0.2-2 2>/dev/null || exit 2
dpkg-deb -x fail2ban_*.deb .

line='{"level":"warn","time":"2026-12-18T17:42:00.123Z","event":"login refused","addr":"203.0.113.7"}'
matched() { # Prints the number of lines that fail2ban matches with pattern $1.
    PYTHONPATH=usr/lib/python3/dist-packages \
        timeout 20 python3 usr/bin/fail2ban-regex -c etc/fail2ban "$line" "$1" 2>&1 |
        sed -n 's/^Lines: .* \([0-9]*\) matched.*/\1/p'
}
before='^\{"level":"warn","time":"' after='","event":"login refused","addr":"<HOST>"\}$'
expected='pattern with the time: 0 matched
pattern without: 1 matched'
actual="pattern with the time: $(matched "${before}[-0-9T:.]+Z$after") matched
pattern without: $(matched "$before$after") matched"
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
