#!/usr/bin/env bash
# proxy-protocol-js 4.0.6 (npm): parsing the PROXY protocol version 2 header that a load balancer sends.
#
# Expected: `data` contains the bytes that the client sent.
# Actual: this is true only if the header contains just the addresses. Many load balancers append TLV fields, for
# example for TLS or a private endpoint id, and then `data` starts with those fields. Behind such a load balancer, the
# first frame of every client is invalid.
# Advice: skip the 16 fixed bytes plus the length in bytes 14 and 15, instead of the size of the addresses.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts proxy-protocol-js@4.0.6 || exit 2

cat > header.cjs <<'JS'
const { V2ProxyProtocol } = require("proxy-protocol-js");
const signature = Buffer.from("\r\n\r\n\0\r\nQUIT\n");
// From 203.0.113.7:54321 to 192.0.2.1:5200.
const addresses = Buffer.from([203, 0, 113, 7, 192, 0, 2, 1, 0xd4, 0x31, 0x14, 0x50]);
const alpn = Buffer.from([0x01, 0, 2, ...Buffer.from("h2")]); // TLV type 1: the protocol negotiated by ALPN.
for (const [name, fields] of [["addresses only", []], ["with one TLV", [alpn]]]) {
  const rest = Buffer.concat([addresses, ...fields]);
  const proxyTcp4 = Buffer.from([0x21, 0x11, 0, rest.length]);
  const { data } = V2ProxyProtocol.parse(Buffer.concat([signature, proxyTcp4, rest, Buffer.from("hello")]));
  console.log(`${name}: ${JSON.stringify(data.toString("latin1"))}`);
}
JS

expected='addresses only: "hello"
with one TLV: "\u0001\u0000\u0002h2hello"'
actual=$(timeout 10 node header.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
