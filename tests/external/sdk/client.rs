//! Locates and launches the drivers of the published SDKs. The SDK versions are pinned in this directory.
//!
//! A driver is a process that acts as one user of an SDK. It reads requests from stdin and writes events to stdout,
//! both as lines of JSON. All drivers use the same protocol, so that each test case works with every SDK.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A published SDK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// wukongimjssdk 1.3.5, the version that `npm install wukongimjssdk` installs.
    JavaScript,
    /// wukongimjssdk 1.0.4, which uses protocol version 2 and is still found in old apps.
    OldJavaScript,
    /// wukongimjssdk 1.4.0-beta.2, which can edit messages. Its driver has its own requests.
    EditingJavaScript,
    /// easyjssdk 2.0.5, which uses JSON-RPC.
    EasyJavaScript,
    /// wukong-easy-sdk 0.1.0, which uses JSON-RPC.
    EasyPython,
    /// WuKongIMGoSDK 1.0.0, which uses protocol version 2 over TCP. It has these limitations:
    /// - It decodes only one frame per read, and leaves the other frames until more data arrives
    ///   (docs/guide/integrating.md). Tests therefore send one message at a time.
    /// - It ignores DISCONNECT, so it cannot distinguish a kick from a lost connection.
    /// - After 30 s without a frame, it closes the connection instead of sending its first ping.
    Go,
}

impl Client {
    /// The SDKs that connect over WebSocket.
    pub const OVER_WEBSOCKET: [Client; 4] =
        [Client::JavaScript, Client::OldJavaScript, Client::EasyJavaScript, Client::EasyPython];

    /// Returns the device flag with which the SDK logs in: 0 (app) or 1 (web).
    pub fn device_flag(self) -> u8 {
        u8::from(self != Client::Go)
    }

    /// Returns the command that starts the driver. Panics with installation instructions if the SDK is not installed.
    pub fn command(self) -> Command {
        /// The program and the optional script argument of each driver. The index is the `Client` variant as an
        /// integer.
        static DRIVERS: [OnceLock<(PathBuf, Option<PathBuf>)>; 6] = [const { OnceLock::new() }; 6];
        let node = |driver, name, alias| (PathBuf::from("node"), Some(bundle(driver, name, alias)));
        let (program, script) = DRIVERS[self as usize].get_or_init(|| match self {
            Client::JavaScript => node("driver.mjs", "sdk-1.3.cjs", None),
            Client::OldJavaScript => {
                node("driver.mjs", "sdk-1.0.cjs", Some("--alias:wukongimjssdk=./wukongimjssdk-1.0.mjs"))
            }
            Client::EditingJavaScript => node("editing.mjs", "sdk-1.4.cjs", None),
            Client::EasyJavaScript => node("easy.mjs", "sdk-easy.cjs", None),
            Client::EasyPython => (installed_path("python").join("bin/python"), Some(drivers_dir().join("easy.py"))),
            Client::Go => (installed_path("go"), None),
        });
        let mut command = Command::new(program);
        command.args(script);
        command
    }
}

/// Returns the directory that contains the driver sources.
fn drivers_dir() -> PathBuf {
    wukong_tests::workspace_root().join("tests/external/sdk")
}

/// Returns the path at which `scripts/clients.sh` installed `component`. Panics with installation instructions if the
/// component is missing or out of date.
fn installed_path(component: &str) -> PathBuf {
    let script = wukong_tests::workspace_root().join("scripts/clients.sh");
    PathBuf::from(run(Command::new(script).args(["--locate", component])).trim_end())
}

/// Bundles `driver` and its SDK into a single Node.js script called `name`, and returns the path of the script. `alias`
/// is an optional esbuild argument that selects another SDK version.
fn bundle(driver: &str, name: &str, alias: Option<&str>) -> PathBuf {
    let esbuild = installed_path("js").join("esbuild/bin/esbuild");
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    // The lock keeps concurrent test runs from writing the same bundle at the same time.
    let lock = File::create(out.with_extension("lock")).expect("failed to create the lock file");
    lock.lock().expect("failed to lock the bundle");
    run(Command::new("node")
        .current_dir(drivers_dir())
        .arg(esbuild)
        .arg(driver)
        .args(["--bundle", "--platform=node", "--format=cjs", "--log-level=warning"])
        .args(["--external:bufferutil", "--external:utf-8-validate"])
        .args(alias)
        .arg(format!("--outfile={}", out.display())));
    out
}

/// Runs `command`, asserts that it succeeds and returns its stdout.
fn run(command: &mut Command) -> String {
    let out = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(out.status.success(), "{command:?} failed:\n{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8_lossy(&out.stdout).into_owned()
}
