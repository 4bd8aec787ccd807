//! Runs the server in a pseudo-terminal, which `script` from util-linux provides.

use std::process::{Command, Stdio};
use wukong_tests::server_binary;
use wukong_tests::support::process::require;
use wukong_tests::support::{Ports, TIMEOUT, TempDir, server, wait_for};

/// Killing `script` closes the terminal. The shell that runs in the terminal then forwards SIGHUP to the server, as an
/// interactive shell does for its jobs.
#[test]
#[ignore = "needs script (util-linux)"]
fn server_shuts_down_cleanly_when_terminal_closes() {
    require(&["script", "--version"], "install script of util-linux (apt-get install bsdutils)");
    let dir = TempDir::new();
    let [ready_file, exit_code_file] = ["ready", "code"].map(|name| dir.path().join(name));
    let run = format!("{} --ready-file {}", server_binary().display(), ready_file.display());
    // Use `env` to reset SIGHUP to its default action. The test may have inherited an ignored SIGHUP, for example from
    // `nohup`, and a shell cannot trap a signal that was ignored when the shell started.
    let mut command = Command::new("env");
    // The signal interrupts the first `wait`. The second `wait` returns the server's exit code.
    let shell = format!(
        "trap 'kill -HUP $job' HUP; {run} & job=$!; wait $job; wait $job; echo $? >{}",
        exit_code_file.display()
    );
    command.args(["--default-signal=HUP", "script", "-qec", &shell, "/dev/null"]);
    server::configure(&mut command, dir.path(), &Ports::claim());
    let mut terminal = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("failed to start script");
    wait_for("the server to start", TIMEOUT, || ready_file.exists().then_some(()));
    terminal.kill().expect("failed to kill script");
    terminal.wait().expect("failed to wait for script");
    let code = wait_for("the server to exit", TIMEOUT, || {
        std::fs::read_to_string(&exit_code_file).ok().filter(|code| code.ends_with('\n'))
    });
    assert_eq!(code, "0\n");
}
