//! Counts the instructions that one shard executes per message, using valgrind. The workload is `pairs`: one-to-one
//! messages between pairs of users.
//!
//! Run it with `cargo bench -p wukong-benches --bench instructions`. The count depends on the compiler, but not on the
//! host or its load. For wall-clock times, see `micro.rs`. This benchmark has no assertions on the results.
//!
//! Set `CALLGRIND_OUT=FILE` to save the profile of the last measurement for `callgrind_annotate`. Set `CALLGRIND_ARGS`
//! to pass extra arguments to valgrind and to print its report.

use std::process::{Command, Stdio};

use wukong_benches::world::{World, connect_pairs};
use wukong_proto::Text;

const PAIRS: usize = 1000;
const MESSAGES: usize = 20_000;
/// The function pattern for callgrind's `--toggle-collect`. Only instructions inside this function are counted.
const COUNTED_FUNCTION: &str = "*run_in_shard*";

/// Warms up, then sends `messages` messages of 256 bytes while instructions are counted. The shard receives `per_round`
/// messages per turn (one iteration of its event loop), and the senders cycle through all pairs.
fn run_workload(per_round: usize, messages: usize) {
    let mut world = World::new();
    let pairs = connect_pairs(&mut world, PAIRS);
    let mut offset = 0;
    let mut run_rounds = |world: &mut World, messages: usize| {
        for _ in 0..messages / per_round {
            let senders: Vec<(usize, Text)> = (offset..offset + per_round).map(|i| pairs[i % PAIRS].clone()).collect();
            world.run_round(&senders, &[0x5A; 256]);
            offset += per_round;
        }
    };
    run_rounds(&mut world, 2 * PAIRS);
    world.take_stats();
    world.count_instructions();
    run_rounds(&mut world, messages);
    assert_eq!(world.take_stats().acked, messages as u64, "expected one SENDACK per SEND");
}

/// Runs this executable under valgrind and returns the instruction count, or `None` if valgrind cannot be started.
fn count_instructions(per_round: usize) -> Option<u64> {
    let out_file = std::env::var("CALLGRIND_OUT").unwrap_or_else(|_| "/dev/null".into());
    let output = Command::new("valgrind")
        .args([
            "--tool=callgrind",
            &format!("--toggle-collect={COUNTED_FUNCTION}"),
            &format!("--callgrind-out-file={out_file}"),
        ])
        .args(std::env::var("CALLGRIND_ARGS").iter().flat_map(|extra| extra.split_whitespace()))
        .arg(std::env::current_exe().expect("path of the current executable"))
        .arg(format!("workload={per_round}"))
        .stdout(Stdio::null())
        .output()
        .ok()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    if std::env::var_os("CALLGRIND_ARGS").is_some() {
        eprintln!("{stderr}");
    }
    stderr.lines().find_map(|line| line.split_once("Collected : ")).map(|(_, counts)| {
        counts
            .split_whitespace()
            .next()
            .and_then(|n| n.parse().ok())
            .expect("valgrind should print an instruction count")
    })
}

fn main() {
    let args: Vec<String> = std::env::args().collect();
    if let Some(per_round) = args.iter().find_map(|arg| arg.strip_prefix("workload=")) {
        return run_workload(per_round.parse().expect("workload=N requires a number"), MESSAGES);
    }
    // Skip the benchmark when cargo runs this target with `--test`.
    if args.iter().any(|arg| arg == "--test") {
        return;
    }
    println!("one shard, instructions per message");
    for per_round in [1, 10, 100] {
        match count_instructions(per_round) {
            Some(n) => println!("{per_round:>4} messages per turn {:>10}", n / MESSAGES as u64),
            None => return println!("cannot count instructions: valgrind is not installed"),
        }
    }
}
