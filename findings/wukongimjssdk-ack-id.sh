#!/usr/bin/env bash
# wukongimjssdk 1.3.5 with bignumber.js 9.3.1 (npm): acknowledging a received message.
#
# Expected: the SDK reads 64-bit message ids as big numbers, so a RECVACK contains the same id as the RECV.
# Actual: to encode an id, the SDK divides it by 2^32 and converts the quotient to a double before truncating it. If the
# low 32 bits are nearly all ones, the quotient rounds up and the acknowledged id is too high by 2^32. The message is
# then never acknowledged and is resent repeatedly. With random ids, this affects one in 10 to 30 million messages. With
# ids made of time, node and counter, it affects only the node with the highest number.
# Advice: a server should not assign ids whose low 32 bits are 0xfffffe00 or higher.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts \
    wukongimjssdk@1.3.5 bignumber.js@9.3.1 || exit 2

cat > acknowledge.cjs <<'JS'
const print = console.log;
console.log = () => {}; // Suppress the SDK's log output.
const { WKSDK, RecvackPacket } = require("wukongimjssdk");
for (const id of [0x1dab5f0012345678n, 0x1dab5f00ffffff00n, 0x1dab5f00fffffff0n]) {
  const packet = Object.assign(new RecvackPacket(), { messageID: String(id), messageSeq: 1 });
  const frame = Buffer.from(WKSDK.shared().config.proto.encode(packet));
  print(`received ${id.toString(16)}, acknowledged ${frame.readBigUInt64BE(2).toString(16)}`);
}
process.exit();
JS

expected='received 1dab5f0012345678, acknowledged 1dab5f0012345678
received 1dab5f00ffffff00, acknowledged 1dab5f00ffffff00
received 1dab5f00fffffff0, acknowledged 1dab5f01fffffff0'
actual=$(timeout 10 node acknowledge.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
