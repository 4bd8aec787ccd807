#!/usr/bin/env bash
# slixmpp 1.17.0 (PyPI) and @xmpp/jid 0.14.0 (npm): normalizing the XMPP address strauß@example.com.
#
# Expected: both libraries return the address unchanged, because it has no uppercase letters.
# Actual: slixmpp applies the older XMPP rules and returns strauss@example.com. @xmpp/jid leaves the address unchanged,
# which agrees with the newer rules. One user therefore has two addresses, and messages can go to an account that does
# not exist or to another user named Strauss.
# Advice: in an XMPP bridge, normalize all addresses with the same library before comparing them.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts @xmpp/jid@0.14.0 || exit 2
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib slixmpp==1.17.0 || exit 2

expected='@xmpp/jid: ann@example.com strauß@example.com
slixmpp:   ann@example.com strauss@example.com'
actual=$(
    timeout 10 node -e 'const { jid } = require("@xmpp/jid");
        console.log("@xmpp/jid:", jid("Ann@Example.com").toString(),
            jid("strau\u00df@example.com").toString())' 2>&1
    PYTHONPATH=lib timeout 10 python3 -c 'from slixmpp.jid import JID
print("slixmpp:  ", JID("Ann@Example.com"), JID("strau\u00df@example.com"))' 2>&1
) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
