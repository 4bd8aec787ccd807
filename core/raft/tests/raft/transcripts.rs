//! Data-driven Raft tests: runs the *transcripts* (scripts) in `core/raft/tests/transcripts/` and compares their output
//! with the output recorded in the same files. Scenario numbers such as S99 refer to cluster-and-raft 5.3.
//!
//! A file is a sequence of blocks. Each block has commands, a `----` line, the expected output and an empty line.
//! `UPDATE=1` rewrites the recorded output, and `TRANSCRIPT=s20` runs only the files whose name contains `s20`.
//! `UPDATE=1` cannot hide a failed `expect` command or a violation of the invariants, which are checked after every
//! step.

use crate::transcript;

use crate::rng::Rng;
use std::ops::Range;
use std::path::PathBuf;
use transcript::channel_chaos::run_inherited;
use transcript::chaos::{run_after_transcript, run_elected};
use transcript::command;
use transcript::file::{Mismatch, Transcript};
use transcript::world::World;

fn env_var(name: &str) -> Option<String> {
    std::env::var_os(name).map(|s| s.to_string_lossy().into_owned())
}

/// Reads a seed (`7`) or a seed range (`0..5000`) from the environment variable `name`.
fn seeds(name: &str, default: &str) -> Range<u64> {
    let value = env_var(name).unwrap_or_else(|| default.to_owned());
    match value.split_once("..") {
        Some((a, b)) => a.parse().unwrap()..b.parse().unwrap(),
        None => value.parse().unwrap()..value.parse::<u64>().unwrap() + 1,
    }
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

/// Scenario S99: runs random partitions, crashes, pauses and duplicated messages. Checks that committed entries never
/// change, no proposal has two outcomes, no read is stale, and the replicas converge afterwards. `CHAOS=7` or
/// `CHAOS=0..5000` selects the seeds.
#[test]
fn invariants_hold_under_random_faults() {
    let run = |seed: u64| run_elected(seed).and_then(|()| run_inherited(seed));
    let failure = seeds("CHAOS", "0..150").find_map(|seed| run(seed).err());
    assert!(failure.is_none(), "{}", failure.unwrap_or_default());
}

/// Transcripts end in states that random runs are unlikely to reach, so those states are good starting points for
/// random runs. `FUTURES=0..500` selects the seeds to run after each transcript.
#[test]
fn invariants_hold_under_random_faults_after_each_transcript() {
    let seeds = seeds("FUTURES", "0..12");
    let run_file = |path: PathBuf| {
        let (name, text) = (path.file_name().unwrap().to_string_lossy().into_owned(), std::fs::read_to_string(&path));
        let text = text.unwrap();
        seeds.clone().find_map(|seed| run_after_transcript(&name, &text, seed).err())
    };
    let failures: Vec<String> = files().into_iter().filter_map(run_file).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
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
