#!/usr/bin/env bash
# mqtt-pattern 2.1.1 (npm), compared with paho-mqtt 2.1.0 (PyPI): selecting handlers by topic.
#
# Expected: mqtt-pattern matches the same topics that a broker delivers for the filter.
# Actual: "+" does not match an empty level, although it does in MQTT ("/chat" has two levels, and the first is empty).
# Many devices use topics that start with "/". The broker delivers their messages, but the handler is never called.
# Advice: in a bridge between MQTT and chat, dispatch on the subscription that the broker matched, or test the matcher
# with topics that start or end with "/".
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts mqtt-pattern@2.1.1 || exit 2
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib paho-mqtt==2.1.0 || exit 2

cat > match.cjs <<'JS'
const { matches } = require("mqtt-pattern");
for (const [filter, topic] of [["+/chat", "room/chat"], ["+/chat", "/chat"], ["room/+", "room/"]])
  console.log("mqtt-pattern", filter, topic, matches(filter, topic));
JS
cat > match.py <<'PY'
from paho.mqtt.client import topic_matches_sub

for filter, topic in ("+/chat", "room/chat"), ("+/chat", "/chat"), ("room/+", "room/"):
    print("paho-mqtt   ", filter, topic, str(topic_matches_sub(filter, topic)).lower())
PY

expected='mqtt-pattern +/chat room/chat true
mqtt-pattern +/chat /chat false
mqtt-pattern room/+ room/ false
paho-mqtt    +/chat room/chat true
paho-mqtt    +/chat /chat true
paho-mqtt    room/+ room/ true'
actual=$(timeout 10 node match.cjs 2>&1; PYTHONPATH=lib timeout 10 python3 match.py 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
