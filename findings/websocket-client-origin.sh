#!/usr/bin/env bash
# websocket-client 1.9.2 (PyPI): connecting from a script.
#
# Expected: only browsers send an Origin header, so a server's origin allowlist does not affect scripts.
# Actual: the library derives an Origin from the target URL, with http in place of ws. To the server, the script looks
# like a web page at the server's own address and port.
# Advice: an origin allowlist also rejects bots and monitoring tools that use this library, unless it includes the
# server's own address and port. Mention this in the documentation of the allowlist.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib \
    websocket-client==1.9.2 || exit 2

cat > origin.py <<'PY'
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import websocket


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        port = str(self.server.server_port)
        print("Origin:", (self.headers["Origin"] or "none").replace(port, "PORT"))
        self.send_error(403)

    def log_message(self, *_):
        pass


server = HTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
try:
    websocket.create_connection(f"ws://127.0.0.1:{server.server_port}/", timeout=5)
except websocket.WebSocketBadStatusException:
    pass  # Only the request is of interest.
PY

expected='Origin: http://127.0.0.1:PORT'
actual=$(PYTHONPATH=lib timeout 15 python3 origin.py 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
