//! Samples of the runtime's formats: node RPCs, backups, and the files in the data directory.

use crate::rows::topology;
use crate::sampler::Sampler;
use crate::suite::{Suite, hex};
use std::cell::RefCell;
use std::fs;
use wukong_api::api::hooks::{FeedState, InterceptorState};
use wukong_api::bootstrap::BootstrapState;
use wukong_api::ids::NodeId;
use wukong_api::store::topology::Topology;
use wukong_backup::RestoreInfo;
use wukong_net::formats::{Format, FormatVisitor};
use wukong_storage::file::append_checksum;
use wukong_storage::{DataDir, SyncedSeqFile};
use wukong_types::stats::HealthProblem;

#[derive(Default)]
struct Formats {
    json: Suite,
    binary: Suite,
    /// The variant names of all node RPC requests.
    methods: Vec<String>,
}

impl FormatVisitor for Formats {
    fn requests<T: Format>(&mut self, name: &str) {
        self.json.add_json::<T>(name);
        let alternatives = RefCell::default();
        Sampler::new("", &alternatives).value::<T>();
        let paths = alternatives.take().into_iter().map(|alternative| alternative.path[1..].to_owned());
        self.methods.extend(paths.filter(|path| !path.contains(['.', ':'])));
    }

    fn response<T: Format>(&mut self, method: &str) {
        self.json.add_json::<T>(&format!("response/{method}"));
    }

    fn json<T: Format>(&mut self, name: &str) {
        self.json.add_json::<T>(name);
    }

    fn postcard<T: Format>(&mut self, name: &str) {
        self.binary.add_postcard::<T>(name);
    }

    fn bytes(&mut self, name: &str, example: Vec<u8>) {
        self.binary.add(name, move |_| hex(&example));
    }
}

#[test]
fn node_rpcs_and_backups_match_golden_files() {
    let mut formats = Formats::default();
    formats.json::<Topology>("Topology");
    wukong_net::cluster::visit_formats(&mut formats);
    wukong_hooks::plugins::visit_formats(&mut formats);
    wukong_search::visit_formats(&mut formats);
    wukong_backup::visit_formats(&mut formats);
    wukong_http::api::visit_formats(&mut formats);
    // These are the elements of lists with `skip_unknown`, which drops the sampled element.
    formats.json::<(String, FeedState)>("FeedState");
    formats.json::<(String, InterceptorState)>("InterceptorState");
    formats.json::<HealthProblem>("HealthProblem");
    for method in &formats.methods {
        let has_response = formats.json.has(&format!("response/{method}"));
        assert!(has_response, "the node RPC {method} has no sample response; add its type to `visit_formats`");
    }
    formats.json.check("runtime-json");
    formats.binary.check("runtime-binary");
}

/// Opens a data directory with fixed ids, lets `write` change it, and returns the content of the file `name`.
fn written_file(name: &str, write: impl FnOnce(&mut DataDir)) -> String {
    let dir = tempfile::tempdir().unwrap();
    let identity = "wukongim data directory\nformat 18\ncluster c\nnode 1\nstore 9\n";
    for (name, body) in [("IDENTITY", identity), ("INCARNATION", "6\n")] {
        fs::write(dir.path().join(name), append_checksum(body)).unwrap();
    }
    write(&mut DataDir::open(dir.path(), NodeId(1), None).unwrap());
    fs::read_to_string(dir.path().join(name)).unwrap().replace('\n', "\\n")
}

#[test]
fn data_directory_matches_golden_files() {
    let mut suite = Suite::default();
    suite.add("IDENTITY", |s| {
        let state = s.value();
        let topology = matches!(state, BootstrapState::Bootstrapped(_)).then(topology);
        written_file("IDENTITY", |dir| dir.set_bootstrap_state(state, topology).unwrap())
    });
    suite.add("INCARNATION", |_| written_file("INCARNATION", |_| {}));
    suite.add("RESTORE_INFO", |s| {
        written_file("RESTORE_INFO", |dir| s.value::<RestoreInfo>().write(dir.path()).unwrap())
    });
    suite.add("floor", |s| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("floor");
        SyncedSeqFile::open(&path).unwrap().record(s.value()).unwrap();
        let content = fs::read(path).unwrap();
        let blocks = content.chunks(16).enumerate().filter(|(_, block)| block.iter().any(|byte| *byte != 0));
        Vec::from_iter(blocks.map(|(at, block)| format!("{}={}", at * 16, hex(block)))).join(" ")
    });
    suite.check("data-directory");
}
