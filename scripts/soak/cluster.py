"""The processes of a soak test: three nodes with a memory limit each, and MinIO."""

import base64
import contextlib
import hmac
import http.client
import json
import os
import shutil
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

SECRET = os.urandom(24).hex()
TIMEOUT_SECONDS = 120
ROOT = Path(__file__).resolve().parents[2]
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Failure(Exception):
    """The server did not behave as expected."""


def sign_jwt(uid):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims = {"sub": uid, "iat": int(time.time()), "exp": int(time.time()) + 3600}
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return (signed + b"." + encode(hmac.digest(SECRET.encode(), signed, "sha256"))).decode()


def fetch(url, data=None, headers=None, method=None):
    """Returns the body of the response. Raises `Failure` for any error."""
    try:
        with HTTP.open(urllib.request.Request(url, data, headers or {}, method=method), timeout=60) as response:
            return response.read()
    except urllib.error.HTTPError as error:
        raise Failure(f"{url}: {error.code} {error.read(300)}") from None
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{url}: {error}") from None


def reserve_address(cleanup):
    """Keeps a port bound, so that no outgoing connection takes it while its node restarts."""
    reservation = cleanup.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reservation.getsockname()[1]}"


def spawn(cleanup, command, env, log):
    with log.open("a") as output:
        process = subprocess.Popen(command, env={**os.environ, **env}, cwd=log.parent, stdout=output, stderr=output)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    return process


def memory_limiter(cleanup, name, mib):
    """Returns a command prefix that runs a process in its own cgroup. The limit includes the page cache."""
    if not mib:
        return []
    if Path("/run/systemd/system").exists():
        scope = ["systemd-run", "--user" if os.geteuid() else "--system", "--scope", "--quiet"]
        return [*scope, f"--property=MemoryMax={mib}M", "--property=MemorySwapMax=0"]
    parent = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines()).get("memory")
    if not parent or not os.access(f"/sys/fs/cgroup/memory{parent}", os.W_OK):
        raise Failure("a memory limit needs systemd, or root and cgroup v1; to run without one, pass --memory 0")
    group = Path(f"/sys/fs/cgroup/memory{parent}/soak-{os.getpid()}-{name}")
    group.mkdir()
    cleanup.callback(group.rmdir)
    (group / "memory.limit_in_bytes").write_text(f"{mib}M")
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', group / "cgroup.procs"]


def create_certificate(work):
    """Returns the settings that enable TLS for clients and between nodes."""
    cert, key = str(work / "cert.pem"), str(work / "key.pem")
    subprocess.run([
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30",
        "-subj", "/CN=soak", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", cert,
    ], check=True, capture_output=True)
    return {
        "WK_WSSCONFIG_CERTFILE": cert, "WK_WSSCONFIG_KEYFILE": key,
        "WK_CLUSTER_CERTFILE": cert, "WK_CLUSTER_KEYFILE": key, "WK_CLUSTER_CAFILE": cert,
    }


class Node:
    def __init__(self, cleanup, number, options, work):
        self.cleanup, self.number, self.process, self.is_restarting = cleanup, number, None, False
        self.tcp, self.tls, self.http, self.client_api, self.peer = (reserve_address(cleanup) for _ in range(5))
        self.tls_context = ssl.create_default_context(cafile=work / "cert.pem")
        self.data, self.ready = work / f"node{number}", work / f"node{number}.ready"
        self.log = options.out / f"node{number}.log"
        self.log.write_text("")
        self.command = [
            *memory_limiter(cleanup, number, options.memory), options.binary, "run", f"--node-id={number}",
            f"--data-dir={self.data}", f"--ready-file={self.ready}", f"--tcp-addr={self.tcp}", "--ws-addr=127.0.0.1:0",
            f"--http-addr={self.http}", f"--client-api={self.client_api}", f"--peer-listen={self.peer}",
            "--manager-addr=127.0.0.1:0", "--external-ip=127.0.0.1", "--demo-on=false", "--shards=2",
            f"--tls-tcp-addr={self.tls}", f"--plugin-dir={work}/plugins{number}",
        ]
        (work / f"plugins{number}").mkdir()
        shutil.copy(ROOT / "docs/example_plugin.py", work / f"plugins{number}/example.wkp")

    def start(self, env):
        self.ready.unlink(missing_ok=True)
        self.process = spawn(self.cleanup, self.command, env, self.log)

    def check_running(self):
        if self.process.poll() is not None:
            raise Failure(f"node {self.number} exited with {self.process.returncode} (-9: out of memory): {self.log}")

    def wait_until_ready(self):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not self.ready.exists():
            self.check_running()
            if time.monotonic() > deadline:
                raise Failure(f"node {self.number} did not become ready: {self.log}")
            time.sleep(0.1)

    def stop(self, kill=False):
        self.check_running()
        (self.process.kill if kill else self.process.terminate)()
        if self.process.wait(TIMEOUT_SECONDS) != 0 and not kill:
            raise Failure(f"node {self.number} did not shut down cleanly: {self.log}")

    def call(self, path, body, uid=None):
        """Sends a POST to the HTTP API, or as `uid` to the client API."""
        headers = {"Content-Type": "application/json", **({"Authorization": f"Bearer {sign_jwt(uid)}"} if uid else {})}
        url = f"http://{self.client_api if uid else self.http}{path}"
        return json.loads(fetch(url, json.dumps(body).encode(), headers))

    def counter(self, name):
        lines = fetch(f"http://{self.http}/metrics").decode().splitlines()
        return int(sum(float(line.split()[-1]) for line in lines if line.startswith(name)))

    def usage(self):
        """Returns the resident memory and the disk space in MiB, and the number of descriptors. Unknown is NaN."""
        usage = dict.fromkeys(("memory", "disk", "descriptors"), float("nan"))
        if not self.is_restarting:
            self.check_running()
            # The node may stop, and a compaction may delete a file.
            with contextlib.suppress(OSError):
                proc = Path(f"/proc/{self.process.pid}")
                usage["memory"] = int((proc / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20
                usage["descriptors"] = len(os.listdir(proc / "fd"))
                usage["disk"] = sum(file.stat().st_blocks for file in self.data.rglob("*")) / 2048
        return {f"{name}{self.number}": round(value, 1) for name, value in usage.items()}


class Cluster:
    """Three running nodes. `backend` is the URL of the receiver of webhooks and push notifications."""

    def __init__(self, cleanup, options, work, backend):
        self.binary, self.restarts, tls = options.binary, 0, create_certificate(work)
        self.nodes = [Node(cleanup, number, options, work) for number in (1, 2, 3)]
        self.env = {
            "WK_CLUSTER_INITNODES": " ".join(f"{node.number}@{node.peer}" for node in self.nodes),
            "WK_CLUSTER_SECRET": SECRET, "WK_LOGINJWT_SECRET": SECRET, "WK_TOKENAUTHON": "true",
            "WK_SEARCH_ON": "true", "WK_READRECEIPTS": "true", "WK_CLIENTAPI_REACTIONS": "+1",
            "WK_CLIENTAPI_FEATURES": "profiles,groups,blocking,online", "WK_CLIENTAPI_REQUESTSPERUSER": "1000",
            "WK_WEBHOOK_HTTPADDR": f"{backend}/hook", "WK_NOTIFICATIONS_GORUSHURL": f"{backend}/api/push",
            "WK_RETENTION_INTERVAL": "30s", "WK_RETENTION_PRUNEDELAY": "1m", **tls,
        }
        if "files" not in options.without:
            self.start_minio(cleanup, work, options.out / "minio.log")
        for node in self.nodes:
            node.start(self.env)
        self.wait_until_healthy()

    def start_minio(self, cleanup, work, log):
        program = subprocess.check_output([ROOT / "scripts/minio.sh"], text=True).strip()
        address = reserve_address(cleanup)
        (work / "minio/bucket").mkdir(parents=True)
        env = {"MINIO_ROOT_USER": "soak", "MINIO_ROOT_PASSWORD": SECRET, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        spawn(cleanup, [program, "server", "--address", address, "--certs-dir", work, work / "minio"], env, log)
        self.env.update({
            "AWS_ACCESS_KEY_ID": "soak", "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": "us-east-1",
            "WK_FILES_BUCKET": f"http://{address}/bucket", "WK_FILES_LINKBASE": f"http://{self.nodes[0].client_api}",
            "WK_FILES_UPLOADTIMEOUT": "1m", "WK_FILES_UNUSEDTIMEOUT": "5m", "WK_FILES_SWEEPINTERVAL": "1m",
        })
        for _ in range(TIMEOUT_SECONDS):
            time.sleep(1)
            with contextlib.suppress(Failure):
                fetch(f"http://{address}/minio/health/cluster")
                return
        raise Failure(f"MinIO did not start: {log}")

    def run(self, *args):
        """Runs a subcommand of the server."""
        result = subprocess.run([self.binary, *args], capture_output=True, text=True, timeout=5 * TIMEOUT_SECONDS)
        if result.returncode != 0:
            raise Failure(f"wukongim {args[0]} failed:\n{result.stdout}{result.stderr}")

    def wait_until_healthy(self):
        for node in self.nodes:
            node.wait_until_ready()
        self.run("cluster", "status", "--wait", f"--http={self.nodes[0].http}")

    def restart_next(self):
        """Restarts nodes 2 and 3 in turn, every other time with SIGKILL. Node 1 keeps running, so that leaks show."""
        node = self.nodes[1 + self.restarts % 2]
        node.is_restarting = True
        node.stop(kill=self.restarts % 4 in (0, 3))
        time.sleep(5)
        node.start(self.env)
        self.wait_until_healthy()
        self.restarts += 1
        node.is_restarting = False

    def was_disrupted_since(self, restarts):
        return any(node.is_restarting for node in self.nodes) or self.restarts != restarts
