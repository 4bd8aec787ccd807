//! Tests the OpenAPI document with the tools that backend developers use: schemathesis and a client generator.

use crate::programs::locate;
use std::path::{Path, PathBuf};
use std::process::Command;
use wukong_tests::support::{Options, Server};

/// Runs `command`, and returns its standard output. Panics with all its output if it fails.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?} failed:\n{stdout}{stderr}");
    stdout.into_owned()
}

/// Returns a command for the pinned tool `name` that runs in `dir`.
fn tool(name: &str, dir: &Path) -> Command {
    let mut command =
        Command::new(PathBuf::from(locate("clients.sh", &["--locate", "openapi"])).join("bin").join(name));
    command.current_dir(dir);
    command
}

/// Schemathesis sends requests that it generates from the document, valid and invalid ones, and checks each response
/// against the document.
#[test]
#[ignore = "needs Python and `scripts/clients.sh openapi`; takes minutes"]
fn schemathesis_finds_no_contradiction() {
    let server = Server::start(Options::default().arg("--search").arg("--read-receipts"));
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("schemathesis.toml"), include_str!("schemathesis.toml")).unwrap();
    std::fs::write(dir.path().join("hooks.py"), include_str!("hooks.py")).unwrap();
    let url = format!("http://{}/openapi.json", server.http());
    let report = run(tool("schemathesis", dir.path()).args(["run", "--no-color", &url]));
    println!("{report}");
    let tested = report.lines().find_map(|line| line.trim().strip_prefix("Tested: ")?.parse::<usize>().ok());
    assert!(tested.is_some_and(|operations| operations > 100), "{report}");
    assert_eq!(server.api().get("/health").status, 200);
}

/// The message ID is above 2^53, so the program also fails if the document declares a type that is too small.
#[test]
#[ignore = "needs Go, Java and `scripts/clients.sh openapi`"]
fn generated_go_client_reads_back_its_message() {
    let server = Server::start(Options::default());
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    write("openapi.json", &server.api().get("/openapi.json").body);
    write("main.go", include_str!("main.go"));
    write("go.mod", include_str!("go.mod"));
    write("go.sum", include_str!("go.sum"));
    run(tool("openapi-generator-cli", dir.path())
        .args(["generate", "--generator-name", "go", "--input-spec", "openapi.json", "--output", "api"])
        // Without this, the field `has_events` has the same name as the method that tests for the field `events`.
        .args(["--name-mappings", "has_events=ContainsEvents"])
        .args(["--global-property", "apiTests=false,apiDocs=false,modelDocs=false"])
        .args(["--additional-properties", "packageName=api,withGoMod=false,enumClassPrefix=true"]));
    let printed_id = run(Command::new("go").args(["run", ".", &server.http()]).current_dir(dir.path()));
    let stored = server.api().person_messages("bob", "ann", 1);
    assert_eq!((stored.len(), stored[0].payload.as_slice()), (1, &b"hello"[..]));
    assert!(stored[0].id > 1 << 53);
    assert_eq!(printed_id.trim(), stored[0].id.to_string());
}
