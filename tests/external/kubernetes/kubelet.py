"""A replacement for the kubelets, the DNS server and the volume provisioner of a Kubernetes cluster.

    kubelet.py API_PORT TOKEN SERVER_BINARY

It registers five nodes in three zones, and runs each scheduled pod of the namespace `default` as a local process, with
the pod's command, environment, volumes, user, readiness probe and preStop hook. It needs root, and keeps all files in
the working directory. The output of a pod is in NAME.log, and the output of its hook is in NAME.hook.log.

It differs from a real cluster in these ways:

- The image is this host's /usr plus SERVER_BINARY, in a chroot that the pod's user cannot write to. Capabilities,
  seccomp profiles, resource limits, liveness probes and grace periods are not applied.
- Each pod gets a new loopback address, 127.X.Y.N, where X.Y is the API port. The pods share the network of this host,
  so the pod's address replaces `0.0.0.0:` and `127.0.0.1:` in its environment and its hook. The ports are unchanged.
- DNS is a shared /etc/hosts. A pod has its name only if a headless Service publishes it. Other Services do nothing.
- ConfigMap and Secret volumes are updated only when the container starts.
"""

import base64
import http.client
import itertools
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

API_PORT, TOKEN, SERVER_BINARY = int(sys.argv[1]), sys.argv[2], sys.argv[3]
NAMESPACE = "/api/v1/namespaces/default"
HOSTS = Path("hosts").absolute()
# The zone of each node. A scheduler that ignored the zones would probably put two of three pods into zone a.
ZONES = "aaabc"
RESTART_DELAY_SECONDS = 1
ADDRESSES = (f"127.{API_PORT >> 8}.{API_PORT & 255}.{n}" for n in itertools.count(1))
HTTP = urllib.request.build_opener(
    urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
)


def api(method, path, body=None):
    """Calls the API server. Returns None if the object does not exist, already exists or has changed."""
    content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": content_type}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"https://127.0.0.1:{API_PORT}{path}", data, headers, method=method)
    try:
        with HTTP.open(request) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        if error.code in (404, 409):
            return None
        raise RuntimeError(f"{method} {path}: {error.read()}") from error


def read_secret(name):
    data = api("GET", f"{NAMESPACE}/secrets/{name}")["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def register_nodes():
    for index, zone in enumerate(ZONES):
        name = f"host-{index}"
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        capacity = {"cpu": "64", "memory": "256Gi", "pods": "100"}
        api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": {"capacity": capacity}})


def provision_volumes():
    """Creates a PersistentVolume for each unbound claim. Its directory is named after the UID of the claim."""
    for claim in api("GET", f"{NAMESPACE}/persistentvolumeclaims")["items"]:
        if claim["status"]["phase"] == "Pending":
            reference = {key: claim["metadata"][key] for key in ("namespace", "name", "uid")}
            spec = {
                "claimRef": reference,
                "accessModes": claim["spec"]["accessModes"],
                "capacity": claim["spec"]["resources"]["requests"],
                "hostPath": {"path": str(Path(reference["uid"]).absolute())},
            }
            api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": reference["uid"]}, "spec": spec})


def publish_names(pods):
    lines = ["127.0.0.1 localhost"]
    for service in api("GET", f"{NAMESPACE}/services")["items"]:
        name, spec = service["metadata"]["name"], service["spec"]
        for pod in pods:
            if (
                spec["clusterIP"] == "None"
                and pod.spec["subdomain"] == name
                and spec["selector"].items() <= pod.metadata["labels"].items()
                and (pod.is_ready or spec.get("publishNotReadyAddresses"))
            ):
                lines.append(f"{pod.address} {pod.spec['hostname']}.{name}.default.svc.cluster.local")
    text = "\n".join(lines) + "\n"
    # The file is mounted into the pods, so it must be changed in place.
    if HOSTS.read_text() != text:
        HOSTS.write_text(text)


class Pod:
    """A scheduled pod with one container."""

    def __init__(self, manifest):
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.name = self.metadata["name"]
        self.path = f"{NAMESPACE}/pods/{self.name}"
        self.dir = Path(self.metadata["uid"]).absolute()
        self.address = next(ADDRESSES)
        self.process = self.hook = self.env = self.mounts = self.status = None
        self.starts = self.next_start = 0
        self.is_ready = self.is_signaled = False

    def localize(self, text):
        return re.sub(r"\b(0\.0\.0\.0|127\.0\.0\.1):", f"{self.address}:", text)

    def resolve_environment(self):
        env = {}
        for source in self.container.get("envFrom", []):
            env.update(read_secret(source["secretRef"]["name"]))
        for variable in self.container["env"]:
            source = variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                value = read_secret(reference["name"])[reference["key"]]
            elif reference := source.get("fieldRef"):
                field = reference["fieldPath"].removeprefix("metadata.")
                label = re.fullmatch(r"labels\['(.*)'\]", field)
                value = self.metadata["labels"].get(label[1], "") if label else self.metadata[field]
            else:
                # A value can refer only to the variables before it.
                value = re.sub(r"\$\((\w+)\)", lambda match: env.get(match[1], match[0]), variable.get("value", ""))
            env[variable["name"]] = self.localize(value)
        return env

    def prepare_volume(self, name):
        """Returns the directory of a volume, after writing the files of a ConfigMap or Secret to it."""
        (volume,) = (volume for volume in self.spec["volumes"] if volume["name"] == name)
        directory, files, mode = self.dir / name, {}, 0o755
        if source := volume.get("persistentVolumeClaim"):
            claim = api("GET", f"{NAMESPACE}/persistentvolumeclaims/{source['claimName']}")
            directory, mode = Path(claim["metadata"]["uid"]).absolute(), 0o775
        elif source := volume.get("configMap"):
            files = api("GET", f"{NAMESPACE}/configmaps/{source['name']}")["data"]
        elif source := volume.get("secret"):
            files = read_secret(source["secretName"])
        else:
            assert "emptyDir" in volume, volume
            mode = 0o777
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(mode)
        for file, text in files.items():
            (directory / file).write_text(text)
            (directory / file).chmod(source["defaultMode"])
        for path in [directory, *(directory / file for file in files)]:
            os.chown(path, 0, self.spec["securityContext"].get("fsGroup", 0))
        return directory

    def prepare_root(self):
        """Creates the root directory of the container. Returns the shell commands that mount everything into it."""
        root = self.dir / "root"
        system = [path for path in ("/usr", "/bin", "/lib", "/lib64", "/dev", "/proc", "/sys") if Path(path).exists()]
        # A development build may load RocksDB from the build cache.
        libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", SERVER_BINARY], text=True))
        system += {os.path.dirname(path) for path in libraries if not path.startswith(tuple(system))}
        mounts = {path: path for path in system} | {"/etc/hosts": HOSTS, "/image/wukongim": SERVER_BINARY}
        mounts |= {mount["mountPath"]: self.prepare_volume(mount["name"]) for mount in self.container["volumeMounts"]}
        commands = []
        for path, source in mounts.items():
            target = root / path.lstrip("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            if Path(source).is_dir():
                target.mkdir(exist_ok=True)
            else:
                target.touch()
            commands.append(shlex.join(["mount", "--rbind", str(source), str(target)]))
        # Without this file, the resolver would send queries to a DNS server.
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        return commands

    def spawn(self, command, log_name):
        """Runs `command` in the container. The mounts are private to the process, and end with it."""
        context = self.spec["securityContext"]
        user = [f"--reuid={context['runAsUser']}", f"--regid={context['runAsGroup']}", f"--groups={context['fsGroup']}"]
        env = ["PATH=/image:/usr/bin:/bin", *(f"{name}={value}" for name, value in self.env.items())]
        run = ["chroot", str(self.dir / "root"), "setpriv", *user, "--pdeathsig=KILL", "env", "-i", *env, *command]
        script = " && ".join([*self.mounts, f"exec {shlex.join(run)}"])
        with open(log_name, "a") as log:
            command = ["unshare", "--mount", "sh", "-c", script]
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def probe(self):
        request = self.container["readinessProbe"]["httpGet"]
        (port,) = (port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"])
        try:
            timeout = self.container["readinessProbe"]["timeoutSeconds"]
            HTTP.open(f"http://{self.address}:{port}{request['path']}", timeout=timeout).close()
            return True
        except (OSError, http.client.HTTPException):
            return False

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def run(self):
        """Starts or restarts the container, probes it, and reports the status of the pod."""
        if self.is_running():
            self.next_start = time.monotonic() + RESTART_DELAY_SECONDS
        elif time.monotonic() >= self.next_start:
            self.env, self.mounts = self.resolve_environment(), self.prepare_root()
            self.process = self.spawn(self.container["command"] + self.container.get("args", []), f"{self.name}.log")
            self.starts += 1
            self.next_start = time.monotonic() + RESTART_DELAY_SECONDS
        self.is_ready = self.is_running() and self.probe()
        container = {"name": self.container["name"], "ready": self.is_ready, "restartCount": self.starts - 1}
        container["state"] = {"running" if self.is_running() else "waiting": {}}
        status = {
            "phase": "Running",
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "conditions": [{"type": "Ready", "status": str(self.is_ready)}],
            "containerStatuses": [container],
        }
        if status != self.status:
            api("PATCH", f"{self.path}/status", {"metadata": {"uid": self.metadata["uid"]}, "status": status})
            self.status = status

    def terminate(self):
        """Performs the next step of a deletion: the preStop hook, SIGTERM, and the removal of the object."""
        hook = self.container.get("lifecycle", {}).get("preStop")
        if not self.is_running():
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
            api("DELETE", self.path, options)
        elif hook and not self.hook:
            self.hook = self.spawn([self.localize(word) for word in hook["exec"]["command"]], f"{self.name}.hook.log")
        elif not self.is_signaled and not (self.hook and self.hook.poll() is None):
            self.process.terminate()
            self.is_signaled = True

    def kill(self):
        for process in filter(None, [self.process, self.hook]):
            process.kill()
            process.wait()


def synchronize(pods):
    """Makes `pods`, a dictionary by UID, follow the pods of the API server."""
    scheduled = api("GET", f"{NAMESPACE}/pods?fieldSelector=spec.nodeName!=")["items"]
    manifests = {manifest["metadata"]["uid"]: manifest for manifest in scheduled}
    for uid in pods.keys() - manifests.keys():
        pods.pop(uid).kill()
    for uid, manifest in manifests.items():
        if uid not in pods:
            pods[uid] = Pod(manifest)
        if "deletionTimestamp" in manifest["metadata"]:
            pods[uid].terminate()
        else:
            pods[uid].run()


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    os.umask(0o022)
    HOSTS.touch()
    register_nodes()
    pods = {}
    try:
        while True:
            provision_volumes()
            synchronize(pods)
            publish_names(pods.values())
            time.sleep(0.2)
    finally:
        for pod in pods.values():
            pod.kill()


main()
