#!/usr/bin/env bash
# wukongimjssdk 1.4.0-beta.2 (npm): renewing the token while message editing is installed.
#
# Expected: a new value of config.token for the same uid only affects the next login, as it does without editing.
# Actual: the editing code treats a new token as another account. At its next use, it empties the conversation list and
# unsets the open conversation, without a call to a conversation listener or to onError. It no longer reads the update
# feed of that conversation. An app with short-lived tokens therefore stops showing edits after the first renewal.
# Advice: after you change the token, sync the conversations, set openConversation and call syncMessages, in this order.
# Observed on 2026-12-31.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts wukongimjssdk@1.4.0-beta.2 || exit 2

cat > token.cjs <<'JS'
const print = console.log;
console.log = () => {}; // Suppress the SDK's log output.
const { WKSDK, Channel, SyncOptions, installMessageEditing } = require("wukongimjssdk");
const [sdk, channel] = [WKSDK.shared(), new Channel("g", 2)];
const manager = sdk.conversationManager;
let readsFeed, notified;

async function transport(path, request) {
  const respond = (body) => ({ status: 200, contentEpoch: "1", body });
  if (path === "/conversation/sync") return respond([{ channel_id: "g", channel_type: 2 }]);
  if (path === "/channel/messagesync") return respond({ messages: [] });
  readsFeed = true;
  return respond({ updates: [], next_update_cursor: "0", more: false, reset_required: !request.update_cursor });
}

async function readHistory(label) {
  readsFeed = notified = false;
  await sdk.chatManager.syncMessages(channel, new SyncOptions());
  await new Promise((resume) => setTimeout(resume, 300)); // The SDK reads the feed after 100 ms.
  const [count, open] = [manager.conversations.length, manager.openConversation?.channel.channelID];
  print(`${label}: conversations ${count}, open ${open}, reads feed ${readsFeed}, app notified ${notified}`);
}

(async () => {
  Object.assign(sdk.config, { uid: "ann", token: "first" });
  installMessageEditing(sdk, { transport, onError: () => (notified = true) });
  manager.addConversationListener(() => (notified = true));
  [manager.openConversation] = await manager.sync();
  await readHistory("first token");
  sdk.config.token = "second";
  await readHistory("second token");
  [manager.openConversation] = await manager.sync();
  await readHistory("reopened");
  process.exit();
})();
JS

expected='first token: conversations 1, open g, reads feed true, app notified false
second token: conversations 0, open undefined, reads feed false, app notified false
reopened: conversations 1, open g, reads feed true, app notified false'
actual=$(timeout 10 node token.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
