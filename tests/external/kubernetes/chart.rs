//! Tests of the chart that run no pod.

use super::control_plane::ControlPlane;
use super::{assert_fails, chart_dir, program, run, test_file};
use crate::programs::packaged;
use serde_json::{Value, json};
use std::fs;
use std::process::Command;
use wukong_tests::support::TempDir;
use wukong_tests::support::process::combined_output;

#[test]
#[ignore = "needs Helm"]
fn chart_passes_lint_and_has_version_of_server() {
    for file in ["values.yaml", "all-options.yaml"] {
        let values = ["-f", &test_file("values.yaml"), "-f", &test_file(file)];
        run(program("helm").args(["lint", "--strict", &chart_dir()]).args(values));
    }
    let chart = packaged("helm/wukongim/Chart.yaml", &[]);
    assert!(chart.contains(&format!("\nversion: {0}\nappVersion: {0}\n", env!("CARGO_PKG_VERSION"))), "{chart}");
}

#[test]
#[ignore = "needs Helm"]
fn chart_rejects_invalid_values() {
    let dir = TempDir::new();
    let path = dir.path().join("values.yaml");
    let render = |release: &str, values: &str| -> Command {
        fs::write(&path, values).unwrap();
        let mut helm = program("helm");
        helm.args(["template", release, &chart_dir(), "-f", &test_file("values.yaml"), "-f"]).arg(&path);
        helm
    };
    for (values, error) in [
        ("replicas: 2", "at '/replicas'"),
        ("replicas: 8", "at '/replicas'"),
        ("replica: 5", "'replica' not allowed"),
        ("image: {repository: ''}", "at '/image/repository'"),
        ("advertise: {wssAddr: im.example.com}", "at '/advertise/wssAddr'"),
        ("secrets: {clusterSecret: short}", "secrets.clusterSecret needs at least 16 characters"),
        ("secrets: {managerToken: ''}", "secrets.managerToken is not set"),
        ("existingSecret: mine", "both existingSecret and secrets are set"),
        ("monitoring: {serviceMonitor: true}", "needs secrets.metricsToken"),
        ("config: {search: {on: true}}", "Write `search.on` instead"),
    ] {
        assert_fails(&mut render("wukongim", values), error);
    }
    assert_fails(&mut render(&"a".repeat(44), "{}"), "longer than 52 characters");
}

/// An explicit `access.strict` would keep the pods of a cluster of version 0.1.0 from starting.
#[test]
#[ignore = "needs Helm"]
fn chart_makes_strict_rules_the_default_without_setting_them() {
    let objects = run(program("helm").args(["template", "wukongim", &chart_dir(), "-f", &test_file("values.yaml")]));
    assert!(objects.contains("access.strictByDefault: true\n") && !objects.contains("access.strict:"), "{objects}");
}

#[test]
#[ignore = "needs Helm"]
fn messenger_switch_publishes_the_client_api() {
    for is_enabled in [false, true] {
        let mut helm = program("helm");
        helm.args(["template", "wukongim", &chart_dir(), "-f", &test_file("values.yaml")]);
        let objects = run(helm.arg(format!("--set=config.messenger={is_enabled}")));
        for text in ["messenger: true", "WK_CLIENTAPI_ADDR", "containerPort: 5400", "targetPort: client-api"] {
            assert_eq!(objects.contains(text), is_enabled, "{text}: {objects}");
        }
    }
}

#[test]
#[ignore = "needs Helm and a Kubernetes API server"]
fn api_server_accepts_install_and_upgrade_with_all_options() {
    let plane = ControlPlane::start();
    let crds = test_file("crds.yaml");
    run(plane.client("kubectl").args(["apply", "-f", &crds]));
    run(plane.client("kubectl").args(["wait", "--for=condition=Established", "-f", &crds]));
    run(&mut plane.upgrade_command(&json!({})));

    // An upgrade that changes nothing must keep the secrets and restart no pod.
    let state = || [plane.get("secret/wukongim")["data"].clone(), plane.get("statefulset/wukongim")["spec"].clone()];
    let installed = state();
    run(&mut plane.upgrade_command(&json!({})));
    assert_eq!(state(), installed);

    // Neither the next version of the chart nor any option except the volume may change an immutable field.
    run(plane.client("helm").args(["package", &chart_dir(), "--version=99.0.0", "--app-version=99.0.0"]));
    let mut upgrade = plane.client("helm");
    upgrade.args(["upgrade", "wukongim", "wukongim-99.0.0.tgz"]);
    let out = upgrade.args(["-f", &test_file("values.yaml"), "-f", &test_file("all-options.yaml")]).output().unwrap();
    let output = combined_output(&out);
    assert!(out.status.success() && !output.contains("Warning"), "{output}");

    let config = plane.get("configmap/wukongim")["data"]["wukongim.yaml"].as_str().unwrap().to_owned();
    assert!(config.contains("settingsRevision: 1000000\n") && config.contains("bytesPerUser: 16777216\n"), "{config}");
    let selector = &plane.get("service/wukongim-4")["spec"]["selector"];
    assert_eq!(selector["statefulset.kubernetes.io/pod-name"], "wukongim-4");
    assert_monitoring_is_complete(&plane);

    assert_fails(&mut plane.upgrade_command(&json!({"persistence": {"size": "30Gi"}})), "Forbidden");
}

/// Checks that the ServiceMonitor leads to each pod once, with the metrics token, and that no alert is missing.
fn assert_monitoring_is_complete(plane: &ControlPlane) {
    let monitor = &plane.get("servicemonitor/wukongim")["spec"];
    let labels = monitor["selector"]["matchLabels"].as_object().unwrap();
    let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={}", value.as_str().unwrap())).collect();
    assert_eq!(plane.kubectl(&format!("get services -o name -l {}", labels.join(","))), "service/wukongim-peers\n");
    let endpoint = &monitor["endpoints"][0];
    let is_scraped = |port: &Value| port["name"] == endpoint["port"] && port["targetPort"] == "api";
    assert!(plane.get("service/wukongim-peers")["spec"]["ports"].as_array().unwrap().iter().any(is_scraped));
    assert_eq!(endpoint["authorization"]["credentials"], json!({"name": "wukongim", "key": "WK_METRICSTOKEN"}));
    assert!(plane.get("secret/wukongim")["data"]["WK_METRICSTOKEN"].is_string());

    let rules = plane.get("prometheusrule/wukongim").to_string();
    assert_eq!(rules.matches("\"alert\":").count(), packaged("alerts.yml", &[]).matches("- alert: ").count());
}
