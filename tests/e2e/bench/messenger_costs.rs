//! Limits the counts that explain the CPU time of a messenger, on three nodes with one shard each.
//!
//! The size of a batch depends on the host's speed. Two choices keep the counts stable nevertheless:
//!
//! - The phases with reads and direct messages send one message at a time. Their counts are therefore close to those
//!   without any batching, and timing can hardly raise them.
//! - The burst comes from only three messages. Its notifications are therefore due together, however slowly the host
//!   sends, and each slot queues them in at most three batches. A slow host still finishes them in more steps, so the
//!   core's `cluster::messenger_costs` has the exact limit of their slot entries.
//!
//! A slow host omits badges, which have a deadline, and so makes fewer leader requests. The limits allow for all
//! badges. The small phases get nearly all of them on any host, so they also limit the cost of a badge.

use serde_json::Value;

use super::run_self_hosted;

const COUNTS: [&str; 3] = ["leader_requests", "slot_entries", "rows_written"];

/// The highest `COUNTS` of each phase, summed over the nodes. They are per sync in `sync`, per notification in
/// `burst`, and otherwise per message.
const MESSENGER_COUNT_LIMITS: [(&str, [f64; 3]); 5] = [
    ("sync", [9.0, 1.1, 80.0]),
    ("online", [17.0, 10.0, 175.0]),
    ("offline", [20.0, 9.5, 155.0]),
    ("group", [1000.0, 240.0, 3300.0]),
    ("burst", [5.0, 0.6, 12.0]),
];

/// The `COUNTS` of quiescing one channel. The channels of the setup quiesce after 10 s, in whichever phase runs then.
const QUIESCE_COUNTS: [f64; 3] = [0.0, 0.0, 3.0];

/// Runs the workload with the further arguments `args`, and returns the results by phase.
fn run(args: &str) -> Value {
    let common = "--workload messenger --nodes 3 --shards 1 --conversations 21 --repeat 1 --idle 0 --warmup 0";
    run_self_hosted(&format!("{common} {args}"))["results"].take()
}

fn limits(phase: &str) -> [f64; 3] {
    MESSENGER_COUNT_LIMITS.iter().find(|(name, _)| *name == phase).expect("the phase has no limits").1
}

/// Asserts that `costs`, which are per one of `operations`, are within the limits of `phase`. Discounts the work that
/// depends on the host's speed.
fn assert_within_limits(results: &Value, phase: &str, costs: &Value, operations: f64) {
    let result = &results[phase];
    let quiesced = result["server_counters"]["wukongim_channels_quiesced_total"].as_f64().unwrap_or(0.0);
    // A user who reads too late gets a notification. It costs less than a message to an offline user.
    let has_reads = matches!(phase, "online" | "group");
    let late_reads = result["unexpected_notifications"].as_f64().filter(|_| has_reads).unwrap_or(0.0);
    for (index, name) in COUNTS.into_iter().enumerate() {
        let discount = quiesced * QUIESCE_COUNTS[index] + late_reads * limits("offline")[index];
        let count = costs[name].as_f64().expect("a count is missing") - discount / operations;
        let limit = limits(phase)[index];
        println!("{phase}: {count:.2} {name}, at most {limit}");
        assert!(count <= limit, "{phase}: {count:.2} {name} exceed {limit}; see MESSENGER_COUNT_LIMITS\n{result}");
    }
}

#[test]
fn syncs_and_messages_stay_within_count_limits() {
    let results = run("--users 100 --groups 18 --in-flight 1 --phases sync,online,offline,group");
    for (phase, operations) in [("sync", 80.0), ("online", 40.0), ("offline", 80.0), ("group", 1.0)] {
        let costs = &results[phase]["costs"];
        assert_eq!(costs["operations"].as_f64(), Some(operations), "{phase}");
        assert_within_limits(&results, phase, costs, operations);
    }
}

/// All conversations are groups, because 63 groups take much less time to set up than 20,000 direct chats.
#[test]
fn burst_of_1000_notifications_stays_within_count_limits() {
    let results = run("--users 1020 --members 340 --groups 21 --callers 256 --phases burst");
    let notifications = results["burst"]["notifications"].as_f64().expect("no count of notifications");
    assert!(notifications >= 1017.0, "{results}");
    assert_within_limits(&results, "burst", &results["burst"]["per_notification"], notifications);
}
