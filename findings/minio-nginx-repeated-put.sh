#!/usr/bin/env bash
# MinIO 2025.01.20.14.49.07 (conda-forge) behind nginx 1.22.1 (Debian): a client repeats a PUT with If-None-Match: *.
#
# Expected: status 412, which tells the client that the object already exists.
# Actual: a small upload gets 412, but a large one can get 502. This nginx sends "Connection: close" by default, even
# with HTTP/1.1. MinIO then responds and resets the connection, sometimes before nginx has read
# the response. This is a race, so the script repeats each upload 20 times. Both servers keep running.
# Advice: set `proxy_set_header Connection "";` in addition to `proxy_http_version 1.1;`.
# Observed on 2027-01-02.
set -euo pipefail
dir=$(mktemp -d) pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 micromamba create -qy -r "$dir/mamba" -p "$dir/env" --override-channels -c conda-forge \
    minio-server=2025.01.20.14.49.07 >/dev/null || exit 2
timeout 50 apt-get download -qq nginx=1.22.1-9+deb12u9 2>/dev/null || exit 2
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts aws4@1.13.2 || exit 2
dpkg-deb -x nginx_*.deb .

free_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
store=127.0.0.1:$(free_port) default=127.0.0.1:$(free_port) cleared=127.0.0.1:$(free_port)
cat > nginx.conf <<CONF
daemon off; master_process off; pid nginx.pid;
events {}
http {
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    access_log off; client_max_body_size 0; proxy_http_version 1.1; proxy_request_buffering off;
    server {
        listen $default;
        location / { proxy_pass http://$store; proxy_set_header Host \$http_host; }
    }
    server {
        listen $cleared;
        location / { proxy_pass http://$store; proxy_set_header Host \$http_host; proxy_set_header Connection ""; }
    }
}
CONF
usr/sbin/nginx -p "$dir" -c nginx.conf -e stderr 2>nginx.log &
pids+=($!)
MINIO_ROOT_USER=example MINIO_ROOT_PASSWORD=example-secret MINIO_BROWSER=off MINIO_UPDATE=off \
    env/bin/minio server --certs-dir certs --address "$store" data >minio.log 2>&1 &
pids+=($!)

cat > sign.cjs <<'JS'
const [host, path] = process.argv.slice(2);
const request = { host, path: `${path}?X-Amz-Expires=300`, method: "PUT", service: "s3", signQuery: true };
require("aws4").sign(request, { accessKeyId: "example", secretAccessKey: "example-secret" });
console.log(`http://${host}${request.path}`);
JS
put() { curl -s -m 10 --noproxy '*' -o response -w '%{http_code}\n' -X PUT -H Expect: "$@" || true; }
upload() { # Uploads file $1 to address $2, $3 times, and prints the distinct statuses.
    url=$(node sign.cjs "$2" "/chat/$1")
    for _ in $(seq "$3"); do put -H 'If-None-Match: *' -T "$1" "$url"; done | sort -u | xargs
}
repeat() {
    statuses=$(upload "$@" 20)
    case $statuses in 502 | '412 502') echo '502 at least once' ;; *) echo "only $statuses" ;; esac
}
put -f --retry 15 --retry-delay 1 --retry-all-errors "$(node sign.cjs "$store" /chat)" >/dev/null
truncate -s 1K small
truncate -s 8M large

expected='first uploads: 200 200
1 KiB again, default: only 412
8 MiB again, default: 502 at least once
8 MiB again, Connection cleared: only 412'
actual="first uploads: $(upload small "$default" 1) $(upload large "$default" 1)
1 KiB again, default: $(repeat small "$default")
8 MiB again, default: $(repeat large "$default")
8 MiB again, Connection cleared: $(repeat large "$cleared")"
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
