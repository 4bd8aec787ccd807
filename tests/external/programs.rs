//! Finds and runs the third-party servers that the tests put in front of the nodes.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use wukong_tests::support::ports::Port;
use wukong_tests::support::wait_until;
use wukong_tests::workspace_root;

/// The file in the directory of a [`Daemon`] that receives its output.
pub const LOG_FILE: &str = "daemon.log";

/// Runs a script in `scripts/` that provides a file, and returns the path that the script prints.
pub fn locate(script: &str, args: &[&str]) -> String {
    let script = workspace_root().join("scripts").join(script);
    let output = Command::new(&script).args(args).stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{} {args:?} failed", script.display());
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Returns the file `name` from `packaging/` with the given replacements. Each replaced text must occur in the file.
pub fn packaged(name: &str, replacements: &[(String, String)]) -> String {
    let text = fs::read_to_string(workspace_root().join("packaging").join(name)).unwrap();
    replacements.iter().fold(text, |text, (from, to)| {
        assert!(text.contains(from), "{name} does not contain {from}");
        text.replace(from, to)
    })
}

/// Returns the `host:port` of `port`.
pub fn addr(port: &Port) -> String {
    format!("127.0.0.1:{}", port.number())
}

/// A running server. Dropping it stops the process.
pub struct Daemon(Child);

impl Daemon {
    /// Runs `command` in `dir`, with its output in [`LOG_FILE`].
    pub fn spawn(command: &mut Command, dir: &Path) -> Self {
        let log = File::create(dir.join(LOG_FILE)).unwrap();
        Self(command.current_dir(dir).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }

    /// Like [`Self::spawn`], but waits until the process listens on `port`.
    pub fn start(command: &mut Command, dir: &Path, port: &Port) -> Self {
        let (mut daemon, log_path) = (Self::spawn(command, dir), dir.join(LOG_FILE));
        wait_until(&format!("{command:?} to listen"), || {
            assert!(daemon.0.try_wait().unwrap().is_none(), "{}", fs::read_to_string(&log_path).unwrap());
            TcpStream::connect(addr(port)).is_ok()
        });
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // SIGTERM lets nginx stop its worker processes.
        if self.0.try_wait().is_ok_and(|status| status.is_none()) {
            let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let _ = self.0.wait();
        }
    }
}
