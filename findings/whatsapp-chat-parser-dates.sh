#!/usr/bin/env bash
# whatsapp-chat-parser 4.0.2 (npm): parsing an exported chat.
#
# Expected: a given line of an export always parses to the same date.
# Actual: exports use the phone's date format, so 03/04 can be in March or April. The parser infers the order from all
# dates in the file, and adding a third message moves the first two by a month. If a chat is imported again later, its
# messages may not match the stored ones and are duplicated.
# Advice: ask the user for the date order and pass daysFirst, even if the inferred order looks correct.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts whatsapp-chat-parser@4.0.2 || exit 2

cat > dates.cjs <<'JS'
const { parseString } = require("whatsapp-chat-parser");
const early = "03/04/2025, 10:00 - Ann: hello\n03/04/2025, 10:01 - Bob: hi\n";
const later = "03/14/2025, 10:00 - Ann: still there?\n";
const dates = (chat) => parseString(chat).map(({ date }) => date.toDateString().slice(4, 10)).join(", ");
console.log("two messages:", dates(early));
console.log("and a third: ", dates(early + later));
JS

expected='two messages: Apr 03, Apr 03
and a third:  Mar 04, Mar 04, Mar 14'
actual=$(timeout 10 node dates.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
