//! Tests the Helm chart in `packaging/helm/wukongim` against a real Kubernetes control plane on loopback.
//!
//! There is no real kubelet. `kubelet.py` runs the pods as local processes, and states how it maps their DNS names and
//! ports to loopback addresses.

mod chart;
mod control_plane;
mod pods;

use crate::programs::locate;
use std::path::PathBuf;
use std::process::Command;
use wukong_tests::support::process::combined_output;
use wukong_tests::workspace_root;

/// Returns a command that runs `name`, which is a program that `scripts/kubernetes.sh` provides.
fn program(name: &str) -> Command {
    Command::new(locate("kubernetes.sh", &[name]))
}

/// Returns the directory of the chart.
fn chart_dir() -> String {
    path_text(workspace_root().join("packaging/helm/wukongim"))
}

/// Returns the path of the file `name` in the directory of this module.
fn test_file(name: &str) -> String {
    path_text(workspace_root().join("tests/external/kubernetes").join(name))
}

fn path_text(path: PathBuf) -> String {
    path.into_os_string().into_string().expect("a UTF-8 path")
}

/// Runs `command`, which must succeed, and returns its standard output.
fn run(command: &mut Command) -> String {
    let out = command.output().unwrap();
    assert!(out.status.success(), "{command:?}: {}", combined_output(&out));
    String::from_utf8(out.stdout).unwrap()
}

/// Runs `command`, which must fail with an output that contains `error`.
fn assert_fails(command: &mut Command, error: &str) {
    let out = command.output().unwrap();
    let output = combined_output(&out);
    assert!(!out.status.success() && output.contains(error), "{command:?}: expected {error:?}, but got: {output}");
}
