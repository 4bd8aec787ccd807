//! Runs the procedures of docs/operations/kubernetes.md with real servers in the pods. Pod N is node 1000 + N.

use super::control_plane::ControlPlane;
use super::run;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;
use wukong_tests::server_binary;
use wukong_tests::support::tls::{CertAuthority, certificate_for};
use wukong_tests::support::{Api, HttpResponse, TempDir, wait_for};

/// The manager token in `values.yaml`.
const FIRST_TOKEN: &str = "first-token";
/// The DNS domain of the pods.
const DOMAIN: &str = "wukongim-peers.default.svc.cluster.local";
/// Timeout of a rollout or a membership change. It only turns a hang into a failure.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);

/// A Helm release of the chart, with running pods.
struct Release {
    plane: ControlPlane,
    /// The manager token that the test sends.
    token: &'static str,
}

impl Release {
    /// Starts Kubernetes. The first call of [`Self::upgrade`] installs the chart.
    fn new() -> Self {
        Self { plane: ControlPlane::start_with_nodes(), token: FIRST_TOKEN }
    }

    /// Installs or upgrades the release, and waits until it is healthy.
    fn upgrade(&self, values: &Value) {
        run(&mut self.plane.upgrade_command(values));
        self.wait_until_healthy();
    }

    /// Waits until all pods are ready and up to date, and they are exactly the nodes of a healthy cluster.
    fn wait_until_healthy(&self) {
        let timeout = CHANGE_TIMEOUT.as_secs();
        self.plane.kubectl(&format!("rollout status statefulset/wukongim --timeout={timeout}s"));
        let replicas = self.plane.get("statefulset/wukongim")["spec"]["replicas"].as_u64().unwrap();
        let expected: Vec<u64> = (1000..1000 + replicas).collect();
        wait_for_change("a healthy cluster", || {
            let status = self.status(0);
            status["healthy"] == true && node_ids(&status) == expected
        });
    }

    fn pod(&self, index: usize) -> Value {
        self.plane.get(&format!("pod/wukongim-{index}"))
    }

    /// Returns the UIDs of the first `count` pods. A pod that is recreated has a new UID.
    fn pod_uids(&self, count: usize) -> Vec<Value> {
        (0..count).map(|index| self.pod(index)["metadata"]["uid"].clone()).collect()
    }

    fn restart_count(&self, index: usize) -> u64 {
        self.pod(index)["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap_or(0)
    }

    fn api_addr(&self, index: usize) -> String {
        format!("{}:5001", self.pod(index)["status"]["podIP"].as_str().unwrap())
    }

    fn call(&self, index: usize, method: &str, path: &str, body: &str) -> HttpResponse {
        Api::new(&self.api_addr(index)).request(method, path, &[("token", self.token)], body)
    }

    fn status(&self, index: usize) -> Value {
        self.call(index, "GET", "/cluster/status", "").json()
    }

    /// Runs `wukongim cluster` with the words of `args` against a pod, as `kubectl exec` would.
    fn cluster_command(&self, index: usize, args: &str) {
        let mut command = Command::new(server_binary());
        command.arg("cluster").args(args.split(' ')).args(["--http", &self.api_addr(index)]);
        run(command.env("WK_MANAGERTOKEN", self.token));
    }

    /// Deletes a pod and its volume claim. The StatefulSet then creates both again.
    fn wipe(&self, index: usize) {
        self.plane.kubectl(&format!("delete pvc data-wukongim-{index} --wait=false"));
        self.plane.kubectl(&format!("delete pod wukongim-{index} --timeout={}s", CHANGE_TIMEOUT.as_secs()));
    }

    fn log(&self, file: &str) -> String {
        fs::read_to_string(self.plane.pod_log_path(file)).unwrap_or_default()
    }

    fn wait_for_log(&self, file: &str, text: &str) {
        wait_for_change(&format!("{text:?} in {file}"), || self.log(file).contains(text));
    }

    /// Sends a message from alice to bob through a pod.
    fn send(&self, index: usize) {
        let body = json!({"from_uid": "alice", "channel_id": "bob", "channel_type": 1, "payload": "aGk="});
        let response = self.call(index, "POST", "/message/send", &body.to_string());
        assert_eq!(response.status, 200, "{response:?}");
    }

    /// Checks that a pod returns `count` messages between alice and bob.
    fn assert_message_count(&self, index: usize, count: usize) {
        let body = json!({
            "login_uid": "alice", "channel_id": "bob", "channel_type": 1,
            "start_message_seq": 1, "limit": 100, "pull_mode": 1,
        });
        let response = self.call(index, "POST", "/channel/messagesync", &body.to_string());
        assert_eq!(response.json()["messages"].as_array().map(Vec::len), Some(count), "{response:?}");
    }

    /// Returns the distinct values of `field` that `GET /route` returns for many users.
    fn routes(&self, field: &str) -> BTreeSet<String> {
        let api = Api::new(&self.api_addr(0));
        let route = |user| api.request("GET", &format!("/route?uid=user{user}"), &[("token", self.token)], "").json();
        (0..100).map(|user| route(user)[field].as_str().unwrap().to_owned()).collect()
    }
}

/// Waits until `condition` returns true. Pauses between the calls, because most of them start kubectl.
fn wait_for_change(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, CHANGE_TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(500));
        condition().then_some(())
    });
}

fn node_ids(status: &Value) -> Vec<u64> {
    status["nodes"].as_array().into_iter().flatten().filter_map(|node| node["id"].as_u64()).collect()
}

#[test]
#[ignore = "needs Kubernetes, and root to mount the volumes of the pods"]
fn pods_bootstrap_grow_to_five_and_shrink() {
    let release = Release::new();
    release.upgrade(&json!({}));
    release.send(0);
    let status = release.status(0);
    let zones = status["nodes"].as_array().unwrap().iter().map(|node| node["zone"].as_str().unwrap());
    assert_eq!(BTreeSet::from_iter(zones), BTreeSet::from(["a", "b", "c"]));
    let addresses: BTreeSet<String> = (0..3).map(|index| format!("wukongim-{index}.{DOMAIN}:5100")).collect();
    wait_for_change("routes to all pods", || release.routes("tcp_addr") == addresses);
    let log = release.log("wukongim-0.log");
    assert!(!log.contains("is ignored"), "the chart sets an unknown setting: {log}");

    let first_pods = release.pod_uids(3);
    release.upgrade(&json!({"replicas": 5}));
    let hosts: BTreeSet<String> = (0..5).map(|index| release.pod(index)["spec"]["nodeName"].to_string()).collect();
    assert_eq!(hosts.len(), 5, "{hosts:?}");
    release.send(4);
    release.assert_message_count(3, 2);

    release.cluster_command(0, "remove 1003 1004");
    wait_for_change("the removal", || node_ids(&release.status(0)) == [1000, 1001, 1002]);
    release.upgrade(&json!({"replicas": 3}));
    release.assert_message_count(0, 2);

    // A claim that was not deleted holds the data of a removed node, which must not return.
    wait_for_change("pod 3 to be deleted", || release.pod(3).is_null());
    fs::remove_file(release.plane.pod_log_path("wukongim-3.log")).unwrap();
    run(&mut release.plane.upgrade_command(&json!({"replicas": 4})));
    release.wait_for_log("wukongim-3.log", "was removed from the cluster");
    release.wipe(3);
    release.wait_until_healthy();
    release.assert_message_count(3, 2);
    assert_eq!(release.pod_uids(3), first_pods, "scaling restarted a pod");
}

#[test]
#[ignore = "needs Kubernetes, and root to mount the volumes of the pods"]
fn wiped_first_pod_waits_for_replacement_and_holds_back_other_stops() {
    let release = Release::new();
    release.upgrade(&json!({}));
    release.send(0);
    let cluster_id = release.status(0)["cluster_id"].clone();
    let wait_for_budget = |allowed: u64| {
        wait_for_change("the budget", || release.plane.get("pdb/wukongim")["status"]["disruptionsAllowed"] == allowed);
    };
    wait_for_budget(1);

    release.wipe(0);
    release.wait_for_log("wukongim-0.log", "wukongim cluster replace 1000");
    let container = &release.pod(0)["spec"]["containers"][0];
    for (probe, expected) in [("livenessProbe", 200), ("readinessProbe", 503)] {
        let path = container[probe]["httpGet"]["path"].as_str().unwrap();
        assert_eq!(Api::new(&release.api_addr(0)).get(path).status, expected, "{probe}");
    }
    wait_for_budget(0);

    // The replacement needs a majority, so it can succeed only if the hook keeps pod 1 running.
    let second_uid = release.pod(1)["metadata"]["uid"].clone();
    release.plane.kubectl("delete pod wukongim-1 --wait=false");
    release.wait_for_log("wukongim-1.hook.log", "Do not stop node 1001");
    release.send(1);
    release.cluster_command(2, "replace 1000");
    release.wait_for_log("wukongim-1.hook.log", "Node 1001 can be stopped now");
    wait_for_change("a new pod 1", || {
        let pod = release.pod(1);
        pod["metadata"]["uid"] != second_uid && pod["status"]["containerStatuses"][0]["ready"] == true
    });
    release.wait_until_healthy();
    assert_eq!(release.status(0)["cluster_id"], cluster_id);
    assert_eq!(release.restart_count(0), 0);
    release.assert_message_count(0, 2);
}

#[test]
#[ignore = "needs Kubernetes, and root to mount the volumes of the pods"]
fn settings_and_secrets_change_pod_by_pod() {
    let mut release = Release::new();
    release.upgrade(&json!({}));
    release.send(0);

    // Without a higher revision, the first changed pod exits, and the rollout does not reach the others.
    let untouched = release.pod_uids(2);
    run(&mut release.plane.upgrade_command(&json!({"config": {"search.on": true}})));
    wait_for_change("pod 2 to fail", || release.restart_count(2) > 0);
    release.wait_for_log("wukongim-2.log", "search.on");
    run(release.plane.client("helm").args(["rollback", "wukongim"]));
    release.wait_until_healthy();
    assert_eq!(release.pod_uids(2), untouched);

    // The three steps that replace two secrets. The second step also changes a shared setting and the routes.
    let (old, new) = (["the cluster secret of this test", FIRST_TOKEN], ["the next cluster secret", "second-token"]);
    for (step, (used, accepted)) in [(old, new), (new, old), (new, ["", ""])].into_iter().enumerate() {
        let mut values = json!({"secrets": {
            "clusterSecret": used[0], "acceptedClusterSecret": accepted[0],
            "managerToken": used[1], "acceptedManagerToken": accepted[1],
        }});
        if step > 0 {
            values["settingsRevision"] = json!(1);
            values["config"] = json!({"search.on": true});
            values["advertise"] = json!({"wssAddr": "wss://$(POD_NAME).example.com"});
        }
        let before = release.pod_uids(3);
        release.token = new[1];
        release.upgrade(&values);
        for (index, uid) in release.pod_uids(3).iter().enumerate() {
            assert_ne!(*uid, before[index], "step {step} did not restart pod {index}");
            assert_eq!(release.restart_count(index), 0, "pod {index} failed in step {step}");
        }
        release.send(step);
    }

    wait_for_change("the change to finish", || release.status(0)["settings_change_unfinished"] == false);
    let stored = &release.status(0)["cluster_slot"]["stored"];
    assert_eq!((&stored["settings_revision"], &stored["settings"]["search.on"]), (&json!(1), &json!("true")));
    assert_eq!(release.log("wukongim-0.hook.log").matches("Node 1000 can be stopped now").count(), 3);
    let addresses: BTreeSet<String> = (0..3).map(|index| format!("wss://wukongim-{index}.example.com")).collect();
    wait_for_change("routes to all pods", || release.routes("wss_addr") == addresses);
    release.assert_message_count(0, 4);
    release.token = FIRST_TOKEN;
    assert_eq!(release.call(0, "GET", "/cluster/status", "").status, 401);
}

#[test]
#[ignore = "needs Kubernetes, and root to mount the volumes of the pods"]
fn single_pod_grows_to_three_with_existing_secret_and_tls() {
    let release = Release::new();
    let (plane, authority, dir) = (&release.plane, CertAuthority::new(), TempDir::new());
    authority.issue(dir.path(), certificate_for(&[&format!("*.{DOMAIN}")]));
    let create_nodes = "create secret generic nodes --from-file=tls.crt=cert.pem --from-file=tls.key=key.pem";
    let ca_file = format!("--from-file=ca.crt={}", authority.file("ca.pem").display());
    run(plane.client("kubectl").current_dir(dir.path()).args(create_nodes.split(' ')).arg(ca_file));
    plane.kubectl(&format!(
        "create secret generic mine --from-literal=WK_CLUSTER_SECRET=0123456789abcdef \
         --from-literal=WK_MANAGERTOKEN={FIRST_TOKEN}"
    ));
    let values = |replicas: u8| {
        json!({
            "replicas": replicas,
            "existingSecret": "mine",
            "secrets": {"clusterSecret": "", "managerToken": ""},
            "clusterTls": {"secretName": "nodes"},
        })
    };
    release.upgrade(&values(1));
    release.send(0);
    let cluster_id = release.status(0)["cluster_id"].clone();

    release.upgrade(&values(3));
    assert_eq!(release.status(2)["cluster_id"], cluster_id);
    assert_eq!(release.status(2)["failures_survived"], 1);
    release.assert_message_count(2, 1);
}
