//! Reads the examples of docs/operations/runbook.md, and runs them on five hosts that share the loopback interface.
//!
//! An example is a `console` block. A line such as `host2$ wukongim stop` is a command, and the following lines must
//! occur in its output. In those lines, `...` matches any text.

use std::collections::VecDeque;
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use wukong_tests::server_binary;
use wukong_tests::support::cluster::SECRET;
use wukong_tests::support::ports::Port;
use wukong_tests::support::process::combined_output;
use wukong_tests::support::{Options, Server, TIMEOUT};

const PAGE: &str = include_str!("../../../docs/operations/runbook.md");
const HOSTS: usize = 5;
/// The value of `--timeout` for each `--wait`. Only a failing test reaches it.
const WAIT_TIMEOUT: &str = "5m";
/// Interval at which a read-only command is repeated until it has the expected output.
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the heading and the examples of each section of the page.
pub fn sections() -> impl Iterator<Item = (&'static str, VecDeque<&'static str>)> {
    PAGE.split("\n## ").map(|section| {
        let examples = section.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
        (section.lines().next().unwrap_or_default(), examples.collect())
    })
}

/// Returns whether `line` matches `pattern`. Runs of spaces count as one.
fn matches_pattern(line: &str, pattern: &str) -> bool {
    fn matches(text: &str, pattern: &str) -> bool {
        let Some((start, pattern)) = pattern.split_once("...") else { return text == pattern };
        let Some(rest) = text.strip_prefix(start) else { return false };
        (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|rest| matches(rest, pattern))
    }
    let normalize = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    matches(&normalize(line), &normalize(pattern))
}

/// The examples of one section that have not been run yet. Dropping the value asserts that there are none.
pub struct Procedure(VecDeque<&'static str>);

impl Procedure {
    pub fn load(heading: &str) -> Self {
        let section = sections().find(|(title, _)| *title == heading);
        Self(section.unwrap_or_else(|| panic!("the runbook has no section {heading:?}")).1)
    }

    /// Runs the next example.
    pub fn run_example(&mut self, hosts: &mut Hosts) {
        hosts.run(self.0.pop_front().expect("the section has no further example"));
    }
}

impl Drop for Procedure {
    fn drop(&mut self) {
        assert!(std::thread::panicking() || self.0.is_empty(), "the test has not run {:?}", self.0);
    }
}

/// The hosts of the examples. `host1` has the index 0.
pub struct Hosts {
    pub servers: Vec<Server>,
    peer_ports: Vec<Port>,
}

impl Hosts {
    /// Creates the hosts without starting a server.
    pub fn new() -> Self {
        let servers = (0..HOSTS).map(|_| Server::new(Options::default().env("WK_SHARDS", "2")));
        Self { servers: servers.collect(), peer_ports: (0..HOSTS).map(|_| Port::claim()).collect() }
    }

    /// Bootstraps a cluster on the first `size` hosts. `extra_args` returns further options for the host at an index.
    pub fn bootstrap(&mut self, size: usize, extra_args: impl Fn(usize) -> String) {
        self.run(&format!("host1$ wukongim run --nodes {size} {}", extra_args(0)));
        for host in 2..=size {
            self.run(&format!("host{host}$ wukongim run --node-id 100{host} --join 10.0.0.1 {}", extra_args(host - 1)));
        }
        (1..=size).for_each(|host| self.run(&format!("host{host}$ wukongim cluster status --wait --nodes {size}")));
    }

    /// Runs commands that are written like an example.
    pub fn run(&mut self, example: &str) {
        let example = format!("\n{example}");
        let mut commands = example.split("\nhost");
        assert_eq!(commands.next(), Some(""), "an example must start with a command");
        for command in commands {
            let mut lines = command.lines();
            let (host, line) = lines.next().and_then(|line| line.split_once("$ ")).expect("expected `hostN$ COMMAND`");
            println!("host{host}$ {line}");
            let index = host.parse::<usize>().expect("expected a host number") - 1;
            self.run_command(index, line, &Vec::from_iter(lines));
        }
    }

    fn peer_addr(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.peer_ports[index].number())
    }

    /// Replaces the addresses and paths of the page with those of this test.
    fn localize(&self, index: usize, line: &str) -> String {
        let server = &self.servers[index];
        let line = (0..HOSTS).fold(line.to_owned(), |line, n| {
            line.replace(&format!("--join 10.0.0.{}", n + 1), &format!("--join {}", self.peer_addr(n)))
        });
        line.replace("scp -r ", "cp -r ")
            .replace(" /mnt/", &format!(" {}/", server.dir().display()))
            .replace(" /var/lib/wukongim", &format!(" {}", server.data_dir().display()))
            .replace(" host1:/mnt/", &format!(" {}/", self.servers[0].dir().display()))
    }

    fn run_command(&mut self, index: usize, line: &str, expected: &[&str]) {
        let line = self.localize(index, line);
        if let Some(args) = line.strip_prefix("wukongim run ") {
            assert!(expected.is_empty(), "the output of `{line}` cannot be checked");
            return self.start_server(index, args);
        }
        // These commands show a state that the cluster may take a moment to reach.
        let is_query = ["status", "slots", "can-stop"].iter().any(|name| line.contains(&format!("cluster {name}")))
            && !line.contains("--wait");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self.execute(index, &line);
            let text = combined_output(&output);
            let missing = expected.iter().find(|pattern| !text.lines().any(|line| matches_pattern(line, pattern)));
            // An example may show the status of a cluster that is not healthy.
            let is_degraded = is_query && !expected.is_empty() && output.status.code() == Some(3);
            if missing.is_none() && (output.status.success() || is_degraded) {
                break;
            }
            assert!(is_query && Instant::now() < deadline, "`{line}`: {}, missing {missing:?}:\n{text}", output.status);
            std::thread::sleep(REPEAT_INTERVAL);
        }
        if line == "wukongim stop" {
            assert!(self.servers[index].wait_exit().success());
        }
    }

    fn start_server(&mut self, index: usize, args: &str) {
        let (peer_addr, server) = (self.peer_addr(index), &mut self.servers[index]);
        server.options = server.options.clone().env("WK_CLUSTER_SECRET", SECRET).env("WK_CLUSTER_ADDR", peer_addr);
        server.options.args = args.split_whitespace().map(Into::into).collect();
        server.spawn().expect("failed to spawn the server");
    }

    fn execute(&self, index: usize, line: &str) -> Output {
        let server = &self.servers[index];
        let Some(args) = line.strip_prefix("wukongim ") else {
            return Command::new("sh").args(["-c", line]).output().expect("failed to run the shell");
        };
        let mut command = Command::new(server_binary());
        command.args(args.split(' ')).env_clear().env("WK_DATADIR", server.data_dir());
        if args.starts_with("cluster ") {
            command.arg(format!("--http={}", server.http()));
        }
        if args.starts_with("restore ") {
            // The default depends on the time, and the tests check the exact seqs.
            command.args(["--seq-skip", "1000"]);
        }
        if args.contains("--wait") {
            command.args(["--timeout", WAIT_TIMEOUT]);
        }
        command.output().expect("failed to run the command")
    }
}

#[test]
fn pattern_matches_whole_lines_with_wildcards() {
    assert!(matches_pattern("8   1001  [1,2]", "8 ... [1,2]") && matches_pattern("a b", "a..."));
    assert!(!matches_pattern("18 1001 [1,2]", "8 ... [1,2]") && !matches_pattern("8 1001 [1,2] x", "8 ... [1,2]"));
}
