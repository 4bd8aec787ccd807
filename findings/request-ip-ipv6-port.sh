#!/usr/bin/env bash
# request-ip 3.3.0 (npm), behind a proxy that includes the client's port in X-Forwarded-For, as some gateways do.
#
# Expected: the port is removed from both IPv4 and IPv6 addresses.
# Actual: it is removed only from IPv4 addresses. The library cannot parse "[2001:db8::7]:54321" and returns the peer
# address of the socket, which is the proxy. All IPv6 clients then share one per-IP limit, and logs show the proxy.
# Advice: configure the proxy to omit the port, or remove the port before calling the library.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts request-ip@3.3.0 || exit 2

cat > address.cjs <<'JS'
const { getClientIp } = require("request-ip");
for (const client of ["203.0.113.7", "203.0.113.7:54321", "2001:db8::7", "[2001:db8::7]:54321"]) {
  const request = { headers: { "x-forwarded-for": client }, socket: { remoteAddress: "10.0.0.9" } };
  console.log(`${client} is ${getClientIp(request)}`);
}
JS

expected='203.0.113.7 is 203.0.113.7
203.0.113.7:54321 is 203.0.113.7
2001:db8::7 is 2001:db8::7
[2001:db8::7]:54321 is 10.0.0.9'
actual=$(timeout 10 node address.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
