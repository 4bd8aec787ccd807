//! Runs the entry point of the service `bucket` in `packaging/compose.yaml` with a real MinIO.

use super::files::{CONTENT, LINK_BASE, file_of, open, send, upload};
use crate::programs::{addr, packaged};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use wukong_tests::support::backup::{BACKUP_TIMEOUT, ChildGuard, run};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Options, Server, TempDir, jwt, wait_for};
use wukong_tests::workspace_root;

/// The version of `mc` in the image of the Compose file.
const CLIENT_PACKAGE: &str = "minio-client=2025.08.13.08.35.41";

/// The container of the store. Its file system is in a temporary directory.
struct Container {
    root: TempDir,
    port: Port,
    /// The value of `PATH`, which leads to `minio` and `mc`.
    path: String,
}

impl Container {
    fn new() -> Self {
        let program_dir = |script: &str, args: &[&str]| {
            let program = run(Command::new(workspace_root().join(script)).args(args).stderr(Stdio::inherit()), 0);
            Path::new(program.trim()).parent().unwrap().display().to_string()
        };
        let dirs = [program_dir("scripts/minio.sh", &[]), program_dir("scripts/conda.sh", &[CLIENT_PACKAGE, "mc"])];
        let root = TempDir::new();
        ["secret", "tmp"].iter().for_each(|name| fs::create_dir(root.path().join(name)).unwrap());
        Self { root, port: Port::claim(), path: format!("{}:/usr/bin:/bin", dirs.join(":")) }
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.root.path()).env_clear();
        command.env("PATH", &self.path).env("HOME", self.root.path()).env("MINIO_ADDRESS", addr(&self.port));
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        command
    }

    /// Runs the entry point, and waits until the health check passes.
    fn start(&self) -> ChildGuard {
        let replacements = [
            ("$$", "$"),
            ("/secret/", "secret/"),
            ("/data", "data"),
            ("/tmp/", "tmp/"),
            ("127.0.0.1:9000", &addr(&self.port)),
        ];
        let file = packaged("compose.yaml", &replacements.map(|(from, to)| (from.to_owned(), to.to_owned())));
        let service = file.split_once("\n  bucket:\n").unwrap().1;
        let (script, rest) = service.split_once("- |\n").unwrap().1.split_once("    healthcheck:\n").unwrap();
        let check = rest.lines().next().unwrap().trim().strip_prefix("test: ").unwrap();
        let process = ChildGuard(self.shell(script).stdout(Stdio::null()).spawn().unwrap());
        wait_for("the store to be healthy", BACKUP_TIMEOUT, || {
            self.shell(check).status().unwrap().success().then_some(())
        });
        process
    }

    fn key(&self) -> String {
        fs::read_to_string(self.root.path().join("secret/key")).unwrap().trim().to_owned()
    }

    /// Returns whether `mc ARGS` succeeds. The alias `s` has the server's key.
    fn allows(&self, args: &str) -> bool {
        let url = format!("http://wukongim:{}@{}", self.key(), addr(&self.port));
        self.shell(&format!("echo text | mc {args}")).env("MC_HOST_s", url).output().unwrap().status.success()
    }
}

#[test]
#[ignore = "needs MinIO and its client"]
fn key_of_the_server_works_only_for_the_attachments() {
    let container = Container::new();
    fs::create_dir_all(container.root.path().join("data/other")).unwrap();
    let store = container.start();
    for (args, is_allowed) in [
        ("pipe s/chat/files/a", true),
        ("pipe s/chat/notes/a", false),
        ("pipe s/other/files/a", false),
        ("mb s/new", false),
        ("anonymous set public s/chat", false),
        ("admin user list s", false),
    ] {
        assert_eq!(container.allows(args), is_allowed, "{args}");
    }

    // The entry point must also work with the user that it has created before.
    drop(store);
    fs::remove_file(container.root.path().join("tmp/ready")).unwrap();
    let _store = container.start();
    let options = Options::default().arg(jwt::FLAG).env("WK_CLIENTAPI_ADDR", "127.0.0.1:0");
    let options = options.env("AWS_ACCESS_KEY_ID", "wukongim").env("AWS_SECRET_ACCESS_KEY", container.key());
    let options = options.env("WK_FILES_BUCKET", format!("http://{}/chat", addr(&container.port)));
    let server = Server::start(options.env("WK_FILES_LINKBASE", LINK_BASE));
    let link = upload(&server, &file_of("ann", "image/png"));
    send(&server, "ann", &link);
    assert_eq!(open(&server, &link, &[]).body, CONTENT);
    assert!(container.allows("rm s/chat/files/a"));
}
