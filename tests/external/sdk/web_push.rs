//! Lets independent software verify and decrypt the server's Web Push messages.

use crate::programs::{Daemon, addr, locate};
use std::path::{Path, PathBuf};
use std::process::Command;
use wukong_tests::support::ports::Port;
use wukong_tests::support::process::run_ok;
use wukong_tests::support::{Options, Server, TempDir};

fn modules() -> PathBuf {
    Path::new(&locate("clients.sh", &["--locate", "js"])).to_owned()
}

/// Runs a case of `web-push.mjs` against the push service at `origin`.
fn run_case(case: &str, origin: &str) {
    let options = Options::default().arg("--web-push-contact=mailto:ops@example.com").arg("--notification-delay=50ms");
    let server = Server::start(options.arg(format!("--web-push-hosts={origin}")));
    run_ok(Command::new("node").arg(modules().with_file_name("web-push.mjs")).args([case, origin]).arg(server.http()));
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn web_push_testing_accepts_the_signature_and_expires_the_subscription() {
    let (dir, port, script) = (TempDir::new(), Port::claim(), modules().join("web-push-testing/src/bin/server.js"));
    let _service = Daemon::start(Command::new("node").arg(script).arg(port.number().to_string()), dir.path(), &port);
    run_case("web-push-testing", &format!("http://localhost:{}", port.number()));
}

#[test]
#[ignore = "needs ntfy, Node.js and `scripts/clients.sh js`"]
fn http_ece_decrypts_what_ntfy_has_received() {
    let (dir, port) = (TempDir::new(), Port::claim());
    let mut ntfy = Command::new(locate("conda.sh", &["ntfy=2.21.0", "ntfy"]));
    let _service = Daemon::start(ntfy.args(["serve", "--listen-http"]).arg(addr(&port)), dir.path(), &port);
    run_case("ntfy", &format!("http://{}", addr(&port)));
}
