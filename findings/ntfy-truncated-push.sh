#!/usr/bin/env bash
# ntfy 2.21.0 (conda-forge) as a Web Push service, with messages encrypted by http_ece 1.2.1 (npm).
#
# Expected: a body of 4096 bytes is delivered (RFC 8030, section 7.2), and a larger one is delivered or gets 413.
# Actual: at a UnifiedPush endpoint (?up=1), ntfy truncates a larger body to 4096 bytes and responds with 200. The
# sender sees a success, but the device cannot decrypt the message. Encryption adds 103 bytes, so this also affects
# some payloads below 4096 bytes.
# Advice: limit the plaintext to 3993 bytes before sending, instead of relying on status 413.
# Observed on 2027-01-02.
set -euo pipefail
dir=$(mktemp -d) pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 micromamba create -qy -r "$dir/mamba" -p "$dir/env" --override-channels -c conda-forge \
    ntfy=2.21.0 >/dev/null || exit 2
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts http_ece@1.2.1 || exit 2

free_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
address=127.0.0.1:$(free_port)
touch server.yml
env/bin/ntfy serve --config server.yml --listen-http "$address" >ntfy.log 2>&1 &
pids+=($!)
curl -s -m 5 --noproxy '*' --retry 15 --retry-delay 1 --retry-connrefused "http://$address/v1/health" >/dev/null

cat > push.mjs <<'JS'
import { createECDH, randomBytes } from "node:crypto";
import ece from "http_ece";
const [sender, device] = [createECDH("prime256v1"), createECDH("prime256v1")];
sender.generateKeys();
const dh = device.generateKeys();
const shared = { version: "aes128gcm", authSecret: randomBytes(16) };
for (const size of [3993, 3994, 4050]) {
  const topic = `http://${process.argv[2]}/up${size}`;
  const body = ece.encrypt(Buffer.alloc(size, "a"), { ...shared, privateKey: sender, dh });
  const headers = { "content-encoding": "aes128gcm", ttl: "60" };
  const { status } = await fetch(`${topic}?up=1`, { method: "POST", headers, body });
  const { message } = await (await fetch(`${topic}/json?poll=1`)).json();
  const received = Buffer.from(message, "base64");
  let result;
  try {
    result = `${ece.decrypt(received, { ...shared, privateKey: device }).length} decrypted`;
  } catch {
    result = "decryption fails";
  }
  console.log(`${body.length} bytes sent: status ${status}, ${received.length} received, ${result}`);
}
JS

expected='4096 bytes sent: status 200, 4096 received, 3993 decrypted
4097 bytes sent: status 200, 4096 received, decryption fails
4153 bytes sent: status 200, 4096 received, decryption fails'
actual=$(timeout 10 node push.mjs "$address" 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
