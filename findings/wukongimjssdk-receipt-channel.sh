#!/usr/bin/env bash
# wukongimjssdk 1.3.5 (npm): read receipts.
#
# Expected: messageReadedCallback receives the channel whose messages were read.
# Actual: the SDK stores receipts under the key "channelID-channelType" and recovers the channel by splitting the key at
# hyphens. If the channel id is a UUID, the callback gets its first eight characters as the id, and a type parsed from
# the next four. The backend then receives receipts for channels and channel types that do not exist.
# Advice: use the channel of the messages instead of the first argument, or use channel ids without hyphens.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts wukongimjssdk@1.3.5 || exit 2

cat > receipts.cjs <<'JS'
const print = console.log;
console.log = () => {}; // Suppress the SDK's log output.
const { WKSDK, Channel, Message } = require("wukongimjssdk");
const sdk = WKSDK.shared();
sdk.config.provider.messageReadedCallback = async (channel, messages) => {
  const original = messages[0].channel;
  print(`read in  ${original.channelID}, type ${original.channelType}`);
  print(`reported ${channel.channelID}, type ${channel.channelType}`);
  process.exit();
};
const message = new Message();
message.clientMsgNo = "m1";
message.channel = new Channel("0b0f2c1e-6a51-4f0e-9c3a-0d8f5f4f9a10", 2);
sdk.receiptManager.addReceiptMessages(message.channel, [message]);
JS

expected='read in  0b0f2c1e-6a51-4f0e-9c3a-0d8f5f4f9a10, type 2
reported 0b0f2c1e, type 6'
actual=$(timeout 10 node receipts.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
