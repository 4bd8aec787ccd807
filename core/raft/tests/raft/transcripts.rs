//! Data-driven Raft tests: runs the *transcripts* (scripts) in `core/raft/tests/transcripts/` and compares their output
//! with the output recorded in the same files. Scenario numbers such as S98 refer to cluster-and-raft 5.3.
//!
//! A file is a sequence of blocks. Each block has commands, a `----` line, the expected output and an empty line.
//! `UPDATE=1` rewrites the recorded output, and `TRANSCRIPT=s20` runs only the files whose name contains `s20`.
//! `UPDATE=1` cannot hide a failed `expect` command or a violation of the invariants, which are checked after every
//! step.

use crate::transcript;

use crate::rng::Rng;
use std::path::PathBuf;
use transcript::command;
use transcript::file::{Mismatch, Transcript};
use transcript::world::World;

fn env_var(name: &str) -> Option<String> {
    std::env::var_os(name).map(|s| s.to_string_lossy().into_owned())
}

fn files() -> Vec<PathBuf> {
    let filter = env_var("TRANSCRIPT").unwrap_or_default();
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
    let mut paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|p| p.file_name().unwrap().to_string_lossy().contains(&filter));
    paths.sort();
    assert!(!paths.is_empty(), "no transcript name contains {filter}");
    paths
}

#[test]
fn transcripts_match_recorded_output() {
    let update = env_var("UPDATE").is_some();
    let mut failures = String::new();
    for path in files() {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let mut transcript = Transcript::parse(&std::fs::read_to_string(&path).unwrap());
        let mismatches = transcript.run(&mut World::default(), update);
        if update {
            std::fs::write(&path, transcript.print()).unwrap();
        }
        for Mismatch { line, text } in mismatches {
            failures += &format!("\n{name}:{line}\n{text}");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

/// Scenario S98: entries proposed one by one, in one batch or in random batches produce the same log on every replica.
#[test]
fn batching_does_not_change_log_contents() {
    let words: Vec<String> = (0..60).map(|i| format!("m{i}")).collect();
    let mut rng = Rng(1);
    let mut contents = Vec::new();
    for batch_max in [1, 60, 7] {
        let mut world = World::default();
        for line in ["cluster voters=A,B,C fetch=300 tail=500", "timeout A", "stabilize"] {
            command::run(&mut world, line);
        }
        let mut rest = &words[..];
        while !rest.is_empty() {
            let count = if batch_max == 7 { 1 + rng.below(7).min(rest.len() - 1) } else { batch_max };
            command::run(&mut world, &format!("propose A {}", rest[..count].join(" ")));
            rest = &rest[count..];
        }
        for line in ["time 1s", "expect hw 60", "expect equal"] {
            command::run(&mut world, line);
        }
        assert!(world.invariants.violations.is_empty(), "{:?}", world.invariants.violations);
        contents.extend(world.nodes.iter().map(|n| n.memory.entries.clone()));
    }
    assert!(contents.iter().all(|c| *c == contents[0]));
}

/// Scenarios S76, S81 and S84 with 200 groups. An idle group *quiesces*: it sends no messages and has no timers. After
/// the leader has crashed and the slot has elected another one, one round of probes makes the group writable again.
#[test]
fn quiesced_groups_send_nothing_and_fail_over_quickly() {
    let mut groups: Vec<World> = (0..200).map(|_| World::default()).collect();
    for (seed, world) in groups.iter_mut().enumerate() {
        let first = format!("cluster mode=inherited voters=A,B,C seed={seed}");
        let rest = ["elect A", "lead A", "stabilize", "propose A x", "time 15s", "expect quiesced"];
        for line in std::iter::once(first.as_str()).chain(rest) {
            command::run(world, line);
        }
        world.out.clear();
        for line in ["expect no-timers", "time 3600s msgs", "expect quiesced"] {
            command::run(world, line);
        }
        assert!(world.out.is_empty(), "{:?}", world.out);
        for line in ["crash A", "elect B", "lead B", "stabilize", "propose B y", "time 5ms"] {
            command::run(world, line);
        }
        for line in ["expect committed y", "expect leader B", "time 60s", "expect quiesced B,C", "expect no-timers B,C"]
        {
            command::run(world, line);
        }
        assert!(world.invariants.violations.is_empty(), "{:?}", world.invariants.violations);
    }
}
