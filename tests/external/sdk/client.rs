//! The published SDKs, in the versions that are pinned here beside their drivers. Each driver is one user of its SDK: a process that
//! reads orders and tells events, all in the same words, so that a case is written once for all of them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// What `npm install wukongimjssdk` gives: 1.3.5.
    JavaScript,
    /// wukongimjssdk 1.0.4, which speaks version 2 of the protocol and is still in old apps.
    OldJavaScript,
    /// easyjssdk 2.0.5: JSON-RPC.
    EasyJavaScript,
    /// wukong-easy-sdk 0.1.0: JSON-RPC.
    EasyPython,
    /// WuKongIMGoSDK 1.0.0: version 2 of the protocol, over TCP. What it cannot do:
    /// - Take more than one frame of a read: the others wait until more arrives (docs/guide/integrating.md). So its users
    ///   take turns.
    /// - Tell a kick from a loss: it ignores DISCONNECT.
    /// - Stay connected in silence: after 30 s without a frame it hangs up, instead of its first ping.
    Go,
}

impl Client {
    pub const OVER_WEBSOCKET: [Client; 4] =
        [Client::JavaScript, Client::OldJavaScript, Client::EasyJavaScript, Client::EasyPython];

    /// The device that it says it is: an app or the web.
    pub fn device_flag(self) -> u8 {
        u8::from(self != Client::Go)
    }

    /// A process that waits for orders. Panics with the remedy if the SDK is not installed.
    pub fn command(self) -> Command {
        /// For each SDK, the program and its script if it has one.
        static DRIVERS: [OnceLock<(PathBuf, Option<PathBuf>)>; 5] = [const { OnceLock::new() }; 5];
        let node = |driver, name, alias| (PathBuf::from("node"), Some(bundle(driver, name, alias)));
        let (program, script) = DRIVERS[self as usize].get_or_init(|| match self {
            Client::JavaScript => node("driver.mjs", "sdk-1.3.cjs", None),
            Client::OldJavaScript => {
                node("driver.mjs", "sdk-1.0.cjs", Some("--alias:wukongimjssdk=./wukongimjssdk-1.0.mjs"))
            }
            Client::EasyJavaScript => node("easy.mjs", "sdk-easy.cjs", None),
            Client::EasyPython => (installed_path("python").join("bin/python"), Some(drivers_dir().join("easy.py"))),
            Client::Go => (installed_path("go"), None),
        });
        let mut command = Command::new(program);
        command.args(script);
        command
    }
}

/// The folder of the drivers.
fn drivers_dir() -> PathBuf {
    wukong_tests::workspace_root().join("tests/external/sdk")
}

/// The path at which `scripts/clients.sh` installed a part. Panics with the remedy if it is missing or out of date.
fn installed_path(component: &str) -> PathBuf {
    let script = wukong_tests::workspace_root().join("scripts/clients.sh");
    PathBuf::from(run(Command::new(script).args(["--locate", component])).trim_end())
}

/// A driver and its SDK in one file that Node can run.
fn bundle(driver: &str, name: &str, alias: Option<&str>) -> PathBuf {
    let esbuild = installed_path("js").join("esbuild/bin/esbuild");
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    // Two runs of the tests at the same time do not write into each other's files.
    let lock = File::create(out.with_extension("lock")).expect("a lock file");
    lock.lock().expect("a lock");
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

/// What it printed.
fn run(command: &mut Command) -> String {
    let out = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(out.status.success(), "{command:?} failed:\n{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8_lossy(&out.stdout).into_owned()
}
