//! Whether all is well, in one sentence. Each problem also has a code and a number, from which a page makes it in another language.

use super::limits::SLOW_MS;
use super::point::{Point, quantile};
use crate::metrics::Figures;
use serde::{Deserialize, Serialize};
use wukong_proto::ReasonCode;

/// The kinds of problems, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    NotServing,
    DiskFull,
    NodeUnreachable,
    SlotsLeaderless,
    ShardStuck,
    Damaged,
    WritesStalled,
    SendsFailing,
    CheckerFailing,
    HookFailing,
    DiskLow,
    Slow,
    Ok,
}

impl Code {
    fn sentence(self, node: u64, count: u64) -> String {
        let what = match self {
            Self::NotServing => "does not serve",
            Self::DiskFull => "refuses messages because its disk is nearly full: free some space",
            Self::NodeUnreachable => "cannot be reached",
            Self::SlotsLeaderless => &format!("knows no leader for {count} of the slots, whose messages wait"),
            Self::ShardStuck => "has a shard that did not answer within a second",
            Self::Damaged => "has met damaged data on its disk: its log says what to do",
            Self::WritesStalled => "holds writes back because its disk does not keep up",
            Self::SendsFailing => &format!("has answered {count} of the latest messages with SystemError"),
            Self::CheckerFailing => &format!("gets no answers from {count} of those who check messages and logins"),
            Self::HookFailing => &format!("fails to tell a back end, and owes {count}: `wukongim hooks` says why"),
            Self::DiskLow => &format!("has only {count} MiB free on its disk, and will soon refuse messages"),
            Self::Slow => &format!("takes about {count} ms or more to answer one message in a hundred"),
            Self::Ok => return "All is well.".to_owned(),
        };
        format!("Node {node} {what}.")
    }
}

/// Something that is wrong at one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    code: Code,
    node_id: u64,
    /// The number in its sentence, else 0.
    count: u64,
    sentence: String,
}

impl Problem {
    /// With its sentence.
    #[must_use]
    pub fn new(code: Code, node_id: u64, count: u64) -> Self {
        Self { code, node_id, count, sentence: code.sentence(node_id, count) }
    }

    fn because(self, why: &str) -> Self {
        Self { sentence: format!("{} ({why}).", self.sentence.trim_end_matches('.')), ..self }
    }
}

/// Those that a node sees in its own figures. `trouble`: why it does not serve.
pub(super) fn problems(node: u64, figures: &Figures, lately: Option<&Point>, trouble: Option<&str>) -> Vec<Problem> {
    let count = |name: &str| figures.count(&format!("wukongim_{name}"));
    let some = |name| count(name).filter(|count| *count > 0);
    let flag = |name| some(name).map(|_| 0);
    let full = flag("storage_space_low");
    let reserve = count("storage_reserve_bytes").unwrap_or(0);
    let p99 = lately.and_then(|point| quantile(&point.sendack, 0.99));
    let found = [
        (Code::DiskFull, full),
        (Code::SlotsLeaderless, some("cluster_slots_leaderless")),
        (Code::ShardStuck, figures.meters.is_none().then_some(0)),
        (Code::Damaged, flag("storage_damage_met_total")),
        (Code::WritesStalled, flag("storage_writes_stopped")),
        (Code::SendsFailing, lately.and_then(|point| point.reasons.get(&ReasonCode::SYSTEM_ERROR.0).copied())),
        (Code::CheckerFailing, some("checker_breaker_open")),
        // A feed whose last call failed and that owes nothing may never call again.
        (Code::HookFailing, some("feed_failing").and(some("feed_waiting"))),
        (
            Code::DiskLow,
            some("storage_free_bytes").filter(|free| full.is_none() && free / 2 < reserve).map(|free| free >> 20),
        ),
        (Code::Slow, p99.filter(|ms| *ms > SLOW_MS).map(|ms| ms as u64)),
    ];
    let found = found.into_iter().filter_map(|(code, count)| Some(Problem::new(code, node, count?)));
    trouble.map(|why| Problem::new(Code::NotServing, node, 0).because(why)).into_iter().chain(found).collect()
}

/// Of a node or a cluster. Code and sentence are those of the worst problem.
#[derive(Clone, Debug, Serialize)]
pub struct Health {
    state: &'static str,
    code: Code,
    sentence: String,
    problems: Vec<Problem>,
}

impl Health {
    /// Of so many nodes. They are down when no majority of them takes messages.
    #[must_use]
    pub fn of(nodes: usize, mut problems: Vec<Problem>) -> Self {
        problems.sort_by_key(|problem| (problem.code, problem.node_id));
        let out = problems.iter().filter(|problem| problem.code <= Code::NodeUnreachable);
        let out = out.map(|problem| problem.node_id).collect::<std::collections::BTreeSet<_>>().len();
        let Problem { code, sentence, .. } = problems.first().cloned().unwrap_or_else(|| Problem::new(Code::Ok, 0, 0));
        let state = match code {
            Code::Ok => "ok",
            _ if 2 * out < nodes => "degraded",
            _ => "down",
        };
        Self { state, code, sentence, problems }
    }
}
