//! The published SDKs, in the versions that are pinned here beside their drivers. Each driver is one user of its SDK: a process that
//! reads orders and tells events, all in the same words, so that a case is written once for all of them.

use std::fs::File;
use std::io::Write;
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
    /// - Take more than one frame of a read: the others wait until more arrives. So its users take turns.
    /// - Tell a kick from a loss: it ignores DISCONNECT.
    /// - Stay connected in silence: after 30 s without a frame it hangs up, instead of its first ping.
    Go,
}

impl Client {
    pub const OVER_WEBSOCKET: [Client; 4] =
        [Client::JavaScript, Client::OldJavaScript, Client::EasyJavaScript, Client::EasyPython];

    /// Whether its cases cannot run on this machine, which is then said.
    pub fn skipped(self) -> bool {
        let skipped = self == Client::Go && !installed().go.exists();
        if skipped {
            // Not `eprintln!`, which nobody sees of a test that passes.
            let _ = writeln!(std::io::stderr(), "skipped: a case of the Go SDK (scripts/clients.sh says why)");
        }
        skipped
    }

    /// The device that it says it is: an app or the web.
    pub fn device_flag(self) -> u8 {
        u8::from(self != Client::Go)
    }

    /// A process that waits for orders.
    pub fn command(self) -> Command {
        let installed = installed();
        let (program, script) = match self {
            Client::JavaScript => (Path::new("node"), &installed.javascript),
            Client::OldJavaScript => (Path::new("node"), &installed.old_javascript),
            Client::EasyJavaScript => (Path::new("node"), &installed.easy_javascript),
            Client::EasyPython => (installed.python.as_path(), &installed.easy_python),
            Client::Go => return Command::new(&installed.go),
        };
        let mut command = Command::new(program);
        command.arg(script);
        command
    }
}

struct Installed {
    javascript: PathBuf,
    old_javascript: PathBuf,
    easy_javascript: PathBuf,
    python: PathBuf,
    easy_python: PathBuf,
    go: PathBuf,
}

/// Installs what is missing and makes the scripts. Once per run of the tests.
fn installed() -> &'static Installed {
    static INSTALLED: OnceLock<Installed> = OnceLock::new();
    INSTALLED.get_or_init(|| {
        let root = wukong_tests::workspace_root();
        let script = root.join("scripts/clients.sh");
        eprint!("{}", run(&mut Command::new(&script)));
        let python = run(Command::new(&script).arg("--print-python"));
        // Two runs of the tests at the same time do not write into each other's files.
        let lock = File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join("sdk.lock")).expect("a lock file");
        lock.lock().expect("a lock");
        let folder = root.join("tests/sdk");
        Installed {
            javascript: bundle(&folder, "driver.mjs", "sdk-1.3.cjs", &[]),
            old_javascript: bundle(
                &folder,
                "driver.mjs",
                "sdk-1.0.cjs",
                &["--alias:wukongimjssdk=./wukongimjssdk-1.0.mjs"],
            ),
            easy_javascript: bundle(&folder, "easy.mjs", "sdk-easy.cjs", &[]),
            python: PathBuf::from(python.trim_end()),
            easy_python: folder.join("easy.py"),
            go: PathBuf::from(run(Command::new(&script).arg("--print-go")).trim_end()),
        }
    })
}

/// A driver and its SDK in one file that Node can run.
fn bundle(folder: &Path, driver: &str, name: &str, more: &[&str]) -> PathBuf {
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    run(Command::new("node")
        .current_dir(folder)
        .args(["node_modules/esbuild/bin/esbuild", driver])
        .args(["--bundle", "--platform=node", "--format=cjs", "--log-level=warning"])
        .args(["--external:bufferutil", "--external:utf-8-validate"])
        .args(more)
        .arg(format!("--outfile={}", out.display())));
    out
}

/// What it printed.
fn run(command: &mut Command) -> String {
    let out = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(out.status.success(), "{command:?} failed:\n{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8_lossy(&out.stdout).into_owned()
}
