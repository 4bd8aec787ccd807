//! Runs a MinIO server for one test. `scripts/minio.sh` installs MinIO on first use.

use std::fs;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use wukong_tests::support::backup::{BACKUP_TIMEOUT, ChildGuard, Repository, run};
use wukong_tests::support::ports::Port;
use wukong_tests::support::tls::{CertAuthority, certificate};
use wukong_tests::support::{Options, TempDir, wait_for};

const ACCESS_KEY: &str = "test-key";
const SECRET_KEY: &str = "test-secret";
const REGION: &str = "eu-test-1";

/// A MinIO server that has the bucket `bucket`.
pub struct Minio {
    /// `None` while the server is stopped.
    process: Option<ChildGuard>,
    dir: TempDir,
    port: Port,
    scheme: &'static str,
}

impl Minio {
    /// Starts a server. With a `ca`, the server uses HTTPS with a certificate from that CA.
    pub fn start(ca: Option<&CertAuthority>) -> Self {
        let (dir, scheme) = (TempDir::new(), if ca.is_some() { "https" } else { "http" });
        // MinIO treats each directory in its data directory as a bucket.
        ["data/bucket", "certs"].iter().for_each(|name| fs::create_dir_all(dir.path().join(name)).unwrap());
        if let Some(ca) = ca {
            let certs = dir.path().join("certs");
            ca.issue(&certs, certificate());
            fs::rename(certs.join("cert.pem"), certs.join("public.crt")).unwrap();
            fs::rename(certs.join("key.pem"), certs.join("private.key")).unwrap();
        }
        let mut minio = Self { process: None, dir, port: Port::claim(), scheme };
        minio.launch();
        minio
    }

    /// Starts the process, and waits until it accepts connections. It may still answer them with status 503.
    pub fn launch(&mut self) {
        let script = wukong_tests::workspace_root().join("scripts/minio.sh");
        let mut command = Command::new(run(Command::new(script).stderr(Stdio::inherit()), 0).trim());
        command.args(["server", "--quiet", "--address", &self.addr(), "--certs-dir", "certs", "data"]);
        command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
        command.envs([("MINIO_SITE_REGION", REGION), ("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        self.process = Some(ChildGuard(command.current_dir(self.dir.path()).stdout(Stdio::null()).spawn().unwrap()));
        wait_for("MinIO to start", BACKUP_TIMEOUT, || TcpStream::connect(self.addr()).ok());
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port.number())
    }

    /// Returns a repository in the bucket. Its commands connect to `addr`, which is this server or a relay.
    pub fn repository(&self, prefix: &str, addr: &str) -> Repository {
        let env = vec![
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
            ("AWS_REGION", REGION.to_owned()),
            ("AWS_ENDPOINT_URL", format!("{}://{addr}", self.scheme)),
        ];
        Repository { location: format!("s3://bucket/{prefix}"), env, ..Repository::local() }
    }

    /// Makes a server keep its attachments in the bucket. `link_base` is the URL of its client API.
    pub fn file_options(&self, options: Options, link_base: &str) -> Options {
        let options = options.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        let bucket = format!("{}://{}/bucket", self.scheme, self.addr());
        options.env("AWS_REGION", REGION).env("WK_FILES_BUCKET", bucket).env("WK_FILES_LINKBASE", link_base)
    }

    /// Returns the number of objects whose keys start with `dir` and a slash.
    pub fn count_objects(&self, dir: &str) -> usize {
        fs::read_dir(self.dir.path().join("data/bucket").join(dir)).unwrap().count()
    }
}
