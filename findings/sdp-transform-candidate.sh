#!/usr/bin/env bash
# sdp-transform 3.0.0 (npm): relaying the session description of a call through a chat server.
#
# Expected: write(parse(text)) preserves unknown attributes, or at least those that browsers commonly send.
# Actual: an ICE candidate loses "ufrag" and the following network-id and network-cost. Without a ufrag, those two are
# preserved. The ufrag identifies the ICE attempt, so after an ICE restart, late candidates of the previous attempt can
# no longer be recognized.
# Advice: forward candidates as the original text, and parse them only to read them.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts sdp-transform@3.0.0 || exit 2

cat > call.cjs <<'JS'
const { parse, write } = require("sdp-transform");
const candidate = "a=candidate:1 1 udp 2122260223 192.0.2.1 54321 typ host generation 0";
for (const end of ["network-id 1 network-cost 10", "ufrag W+vA network-id 1 network-cost 10"]) {
  const call = `v=0\r\nm=audio 9 UDP/TLS/RTP/SAVPF 111\r\n${candidate} ${end}\r\n`;
  const line = write(parse(call)).split("\r\n").find((text) => text.startsWith(candidate));
  console.log(`"${end}" becomes "${line.slice(candidate.length).trim()}"`);
}
JS

expected='"network-id 1 network-cost 10" becomes "network-id 1 network-cost 10"
"ufrag W+vA network-id 1 network-cost 10" becomes ""'
actual=$(timeout 10 node call.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
