#!/usr/bin/env bash
# wechatpy 1.8.18 (PyPI) and the crypto module of Node.js: decrypting a message of the WeChat platform.
#
# Expected: any crypto library can decrypt the documented format, AES-256-CBC with PKCS#7 padding, with its defaults.
# Actual: half of all messages fail with "bad decrypt", depending only on their length. WeChat pads to a multiple of 32
# bytes, but the AES block size is 16, and standard libraries reject more than 16 bytes of padding.
# Advice: disable automatic padding, and remove the number of bytes that the last byte specifies (1 to 32). If some
# messages decrypt, the key is correct, so check the message length first.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib \
    wechatpy==1.8.18 pycryptodome==3.23.0 || exit 2

cat > write.py <<'PY'
import re
from wechatpy.crypto import WeChatCrypto

crypto = WeChatCrypto("token", "A" * 43, "wx0123456789abcdef")
for length in range(64):
    encrypted = crypto.encrypt_message("x" * length, "nonce", "1700000000")
    print(re.search(r"<Encrypt>.*?([\w+/=]{20,})", encrypted, re.S)[1])
PY
cat > read.cjs <<'JS'
const { createDecipheriv } = require("node:crypto");
const key = Buffer.from("A".repeat(43), "base64");
const read = (line) => {
  const decipher = createDecipheriv("aes-256-cbc", key, key.subarray(0, 16));
  try {
    return Buffer.concat([decipher.update(line, "base64"), decipher.final()]).length > 0;
  } catch {
    return false;
  }
};
const lines = require("node:fs").readFileSync(0, "utf8").trim().split("\n");
console.log(`messages of 0 to ${lines.length - 1} bytes: ${lines.filter(read).length} of ${lines.length} decrypt`);
JS

expected='messages of 0 to 63 bytes: 32 of 64 decrypt'
actual=$(PYTHONPATH=lib timeout 10 python3 write.py | timeout 10 node read.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
