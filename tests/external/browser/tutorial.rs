//! Executes the code blocks of `docs/guide/tutorial.md`, and uses the resulting app in a browser.
//!
//! The test changes only the ports. npm runs offline, with packages that the test has copied into the folder.

use crate::programs::{Daemon, LOG_FILE, addr, locate};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::{env, fs};
use wukong_tests::support::ports::Port;
use wukong_tests::support::server::configure;
use wukong_tests::support::{Ports, TempDir, browser, wait_until};
use wukong_tests::{server_binary, workspace_root};

/// Returns each code block of `markdown`, as the text before the block and the code.
fn code_blocks(markdown: &str) -> Vec<(&str, &str)> {
    let parts: Vec<&str> = markdown.split("```").collect();
    let blocks = parts.iter().zip(&parts[1..]).step_by(2);
    blocks.map(|(text, block)| (text.trim(), block.split_once('\n').unwrap().1.trim())).collect()
}

/// Puts the server into `dir/bin`, the packed `web/client` into `dir`, and the other npm packages into
/// `dir/node_modules`. `npm install` removes a package that the tutorial does not list, and fails if the tutorial needs
/// another version.
fn install_prerequisites(dir: &Path) {
    let (bin, modules) = (dir.join("bin"), dir.join("node_modules"));
    fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink(server_binary(), bin.join("wukongim")).unwrap();
    let source = locate("clients.sh", &["--locate", "js"]);
    let copy = Command::new("cp").arg("-r").arg(source).arg(modules).status();
    assert!(copy.unwrap().success());
    let pack = Command::new("npm").current_dir(dir).arg("pack").arg(workspace_root().join("web/client")).output();
    assert!(pack.as_ref().is_ok_and(|output| output.status.success()), "{pack:?}");
}

/// Returns a shell that runs `code`. The last command replaces the shell, so that [`Daemon`] can stop it.
fn shell(code: &str, dir: &Path, ports: &Ports) -> Command {
    let (setup, last) = code.rsplit_once('\n').unwrap_or(("", code));
    let mut shell = Command::new("sh");
    configure(&mut shell, dir, ports);
    shell
        .args(["-ec", &format!("{setup}\nexec {last}")])
        .env("WK_DEMO_ON", code.contains("messenger.yaml").to_string())
        .env("PATH", format!("{}/bin:{}", dir.display(), env::var("PATH").unwrap()))
        // npm would ask the registry for a peer dependency, even if it is installed.
        .env("npm_config_legacy_peer_deps", "true")
        .envs([("npm_config_offline", "true"), ("npm_config_audit", "false"), ("npm_config_update_notifier", "false")]);
    shell
}

/// Saves the files of `markdown` and starts its programs, which listen on `listeners` in this order.
fn follow(markdown: &str, dir: &Path, ports: &Ports, listeners: [&Port; 2]) -> Vec<Daemon> {
    let mut daemons = Vec::new();
    for (text, code) in code_blocks(markdown) {
        if let Some((_, name)) = text.strip_suffix("`:").and_then(|text| text.rsplit_once("Save this as `")) {
            fs::write(dir.join(name), code).unwrap();
            continue;
        }
        assert!(text.ends_with("keep it running:"), "the test cannot execute the block after: {text}");
        // An earlier program would overwrite the output of this one.
        let _ = fs::remove_file(dir.join(LOG_FILE));
        daemons.push(Daemon::start(&mut shell(code, dir, ports), dir, listeners[daemons.len()]));
        if code.contains("wukongim run") {
            let log = || fs::read_to_string(dir.join(LOG_FILE)).unwrap();
            wait_until("the server to print Ready", || log().contains("Ready"));
        }
    }
    daemons
}

#[test]
#[ignore = "needs Node.js, Chromium and OpenSSL"]
fn tutorial_builds_a_chat_with_login() {
    let (dir, ports) = (TempDir::new(), Ports::claim());
    let [client_api, login, provider, page] = [(); 4].map(|()| Port::claim());
    let dir = dir.path();
    install_prerequisites(dir);
    let tutorial = fs::read_to_string(workspace_root().join("docs/guide/tutorial.md"))
        .unwrap()
        .replace("127.0.0.1:4000", &addr(&provider))
        .replace("127.0.0.1:5172", &addr(&page))
        .replace("127.0.0.1:5200", &addr(&ports.ws))
        .replace("127.0.0.1:5400", &addr(&client_api))
        .replace("listen(3000,", &format!("listen({},", login.number()))
        .replace("listen(4000,", &format!("listen({},", provider.number()));
    let (own_app, messenger) = tutorial.split_once("\n## 5.").unwrap();
    let daemons = follow(own_app, dir, &ports, [&client_api, &login]);
    browser::run("tutorial.mjs", &json!({"page": format!("http://{}/", addr(&login))}));
    drop(daemons);
    let _daemons = follow(messenger, dir, &ports, [&provider, &client_api]);
    browser::run("tutorial-oidc.mjs", &json!({"page": format!("http://{}/", addr(&page))}));
}
