//! Starts the processes of a Kubernetes cluster, and runs Helm and kubectl against it.

use super::{chart_dir, program, run, test_file};
use crate::programs::{Daemon, addr};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use wukong_tests::server_binary;
use wukong_tests::support::ports::Port;
use wukong_tests::support::process::require;
use wukong_tests::support::{TempDir, tls, wait_until};

/// The bearer token of the administrator of the API server.
const ADMIN_TOKEN: &str = "admin-token";

/// A Kubernetes cluster whose processes are stopped on drop.
pub struct ControlPlane {
    /// The processes, latest first, which is the order in which they must stop.
    daemons: Vec<Daemon>,
    dir: TempDir,
    api_port: Port,
    /// The client port and the peer port of etcd.
    etcd_ports: [Port; 2],
    /// Each cluster needs most of a small host, so the tests run one at a time.
    _lock: MutexGuard<'static, ()>,
}

impl ControlPlane {
    /// Starts etcd and the API server. The namespace `default` admits only pods that meet the standard "restricted".
    pub fn start() -> Self {
        static LOCK: Mutex<()> = Mutex::new(());
        let lock = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let (api_port, etcd_ports) = (Port::claim(), [Port::claim(), Port::claim()]);
        let mut plane = Self { daemons: Vec::new(), dir: TempDir::new(), api_port, etcd_ports, _lock: lock };
        plane.write_credentials();
        let [client_url, peer_url] = plane.etcd_ports.each_ref().map(|port| format!("http://{}", addr(port)));
        let mut etcd = program("etcd");
        etcd.args(["--data-dir=data", "--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        plane.spawn("etcd", etcd.args(["--listen-peer-urls", &peer_url]));
        let mut api_server = program("kube-apiserver");
        api_server.args([format!("--etcd-servers={client_url}"), format!("--secure-port={}", plane.api_port.number())]);
        api_server.args([
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            // The reconciler would reject a loopback address.
            "--endpoint-reconciler-type=none",
            "--tls-cert-file=../cert.pem",
            "--tls-private-key-file=../key.pem",
            "--service-account-key-file=../cert.pem",
            "--service-account-signing-key-file=../key.pem",
            "--service-account-issuer=test",
            "--token-auth-file=../tokens.csv",
            "--service-cluster-ip-range=10.0.0.0/24",
            // These plugins depend on controllers that do not run here.
            "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
            // Copies the zone of a Kubernetes node to its pods.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        ]);
        plane.spawn("apiserver", &mut api_server);
        let label = ["label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted"];
        for args in [&["get", "--raw", "/readyz"][..], &label] {
            wait_until("the API server", || plane.client("kubectl").args(args).output().unwrap().status.success());
        }
        plane
    }

    /// Like [`Self::start`], but also starts the controllers, the scheduler and `kubelet.py`, so that pods run.
    pub fn start_with_nodes() -> Self {
        require(&["unshare", "--mount", "true"], "run this test as root, with CAP_SYS_ADMIN");
        let mut plane = Self::start();
        let common = ["--kubeconfig=../kubeconfig", "--leader-elect=false", "--secure-port=0"];
        let controllers = "--controllers=statefulset,disruption,persistentvolume-binder,pvc-protection";
        let mut manager = program("kube-controller-manager");
        plane.spawn("controllers", manager.args(common).args([controllers, "--pvclaimbinder-sync-period=1s"]));
        // kube-scheduler 1.34.3 can miss that a claim has been bound, and by default retries its pod only after 5 min.
        let retry = "--pod-max-in-unschedulable-pods-duration=5s";
        plane.spawn("scheduler", program("kube-scheduler").args(common).arg(retry));
        let mut kubelet = Command::new("python3");
        kubelet.args([test_file("kubelet.py"), plane.api_port.number().to_string()]);
        plane.spawn("kubelet", kubelet.arg(ADMIN_TOKEN).arg(server_binary()));
        plane
    }

    fn write_credentials(&self) {
        tls::self_signed(self.dir());
        fs::write(self.dir().join("tokens.csv"), format!("{ADMIN_TOKEN},admin,admin,system:masters\n")).unwrap();
        let cluster = json!({"server": format!("https://{}", addr(&self.api_port)), "insecure-skip-tls-verify": true});
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": ADMIN_TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        });
        fs::write(self.dir().join("kubeconfig"), kubeconfig.to_string()).unwrap();
    }

    /// Runs `command` in the new subdirectory `name`.
    fn spawn(&mut self, name: &str, command: &mut Command) {
        let dir = self.dir().join(name);
        fs::create_dir(&dir).unwrap();
        self.daemons.insert(0, Daemon::spawn(command, &dir));
    }

    /// Returns the directory that holds all files and logs of the cluster.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of a log that `kubelet.py` writes.
    pub fn pod_log_path(&self, file: &str) -> PathBuf {
        self.dir().join("kubelet").join(file)
    }

    /// Returns a command that runs `helm` or `kubectl` against this cluster.
    pub fn client(&self, name: &str) -> Command {
        let mut command = program(name);
        command.env("KUBECONFIG", self.dir().join("kubeconfig")).env("HOME", self.dir()).current_dir(self.dir());
        command
    }

    /// Runs kubectl, which must succeed, with the words of `args`.
    pub fn kubectl(&self, args: &str) -> String {
        run(self.client("kubectl").args(args.split(' ')))
    }

    /// Returns the object with the name `KIND/NAME`, or `Null` if it does not exist.
    pub fn get(&self, object: &str) -> Value {
        let text = self.kubectl(&format!("get {object} --ignore-not-found -o json"));
        if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() }
    }

    /// Returns the command that installs or upgrades the release `wukongim`. `values` overrides `values.yaml`.
    pub fn upgrade_command(&self, values: &Value) -> Command {
        fs::write(self.dir().join("values.json"), values.to_string()).unwrap();
        let mut command = self.client("helm");
        command.args(["upgrade", "--install", "wukongim", &chart_dir()]);
        command.args(["-f", &test_file("values.yaml"), "-f", "values.json"]);
        command
    }
}
