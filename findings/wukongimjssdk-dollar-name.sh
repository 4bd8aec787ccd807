#!/usr/bin/env bash
# wukongimjssdk 1.3.5 (npm): system messages such as "{0} invited {1}".
#
# Expected: the names in `extra` are inserted into the text unchanged.
# Actual: each name is passed to String.replace as a replacement pattern, in which $$, $& and $' are special. "Ca$$h"
# becomes "Ca$h", and "Money$'" inserts the rest of the text into the name.
# Advice: a backend should send the complete text without placeholders. Escaping $ as $$ works for this SDK, but clients
# that insert names literally would show both characters.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts wukongimjssdk@1.3.5 || exit 2

cat > names.cjs <<'JS'
const print = console.log;
console.log = () => {}; // Suppress the SDK's log output.
const { WKSDK } = require("wukongimjssdk");
const show = (...names) => {
  const content = WKSDK.shared().getMessageContent(1002);
  const message = { type: 1002, content: "{0} invited {1} today", extra: names.map((name) => ({ uid: "u", name })) };
  content.decode(Buffer.from(JSON.stringify(message)));
  print(`${names.join(" + ")}: ${content.displayText}`);
};
show("Ann", "Bob");
show("Ca$$h", "Bob");
show("Ann", "Money$'");
process.exit();
JS

expected="Ann + Bob: Ann invited Bob today
Ca\$\$h + Bob: Ca\$h invited Bob today
Ann + Money\$': Ann invited Money today today"
actual=$(timeout 10 node names.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
