//! The messages and files that the cluster must keep or delete, and the simulated bucket.

use super::Deployment;
use crate::runtime::store::lock;
use anyhow::{Result, ensure};
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wukong_core::api::FileTimeouts;
use wukong_core::store::Record;
use wukong_maintenance::file_sweep::ObjectStore;
use wukong_proto::Text;

pub(super) const FILE_TIMEOUTS: FileTimeouts = FileTimeouts { upload_ms: 500, unused_ms: 3_000 };
/// The groups whose own retention rule keeps all messages.
pub(super) const KEPT_GROUPS: [&str; 3] = ["archive", "team", ERASED_GROUP];
/// The groups that have the default rule, which keeps [`DEFAULT_RULE_COUNT`] messages.
pub(super) const TRIMMED_GROUPS: [&str; 3] = ["news", "alerts", "status"];
pub(super) const DEFAULT_RULE_COUNT: u64 = 2;
pub(super) const ERASED_GROUP: &str = "closed";
/// The user who is erased. This user sends only to [`KEPT_GROUPS`].
pub(super) const ERASED_USER: &str = "eve";

/// The requirement for a message or a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    Keep,
    Delete,
    /// An erasure covers the message, but the message was not acknowledged before that erasure started.
    Either,
}

/// An acknowledged message.
#[derive(Debug)]
pub(super) struct AckedMessage {
    pub group: &'static str,
    pub sender: &'static str,
    pub seq: u64,
    pub id: i64,
    /// The file that the message links, and whether the message was stored before the file counted as unused.
    pub file: Option<(Text, bool)>,
    /// Whether the message was acknowledged before the start of an erasure that covers it and has succeeded.
    pub is_erased: bool,
}

/// The results of the backend's calls.
#[derive(Default)]
pub(super) struct ExpectedData {
    pub messages: Vec<AckedMessage>,
    /// The uploaded files that no message names.
    pub unused_files: Vec<Text>,
    /// The files whose object is in the bucket.
    pub objects: BTreeSet<Text>,
}

impl ExpectedData {
    pub fn acked_count(&self) -> u64 {
        self.messages.len() as u64
    }

    /// Compares the `logs` of all groups and the bucket with the requirements. Returns the data that still awaits its
    /// deletion, and fails if data is missing.
    pub fn compare(&self, logs: &BTreeMap<&str, Vec<Record>>) -> Result<Vec<String>> {
        let mut undeleted = Vec::new();
        let mut files = Vec::from_iter(self.unused_files.iter().map(|file| (file, Requirement::Delete)));
        for message in &self.messages {
            let log = &logs[message.group];
            let requirement = requirement(message, log);
            let stored = log.iter().find(|record| record.seq == message.seq).map(|record| record.message_id);
            let is_kept = stored.map_or(requirement != Requirement::Keep, |id| id == message.id);
            ensure!(is_kept, "KEPT the log has {stored:?} in place of {message:?}");
            undeleted.extend(stored.filter(|_| requirement == Requirement::Delete).map(|_| format!("{message:?}")));
            let linked = message.file.iter().filter(|(_, is_in_time)| *is_in_time || requirement != Requirement::Keep);
            files.extend(linked.map(|(file, _)| (file, requirement)));
        }
        for (file, requirement) in files {
            let exists = self.objects.contains(file);
            ensure!(exists || requirement != Requirement::Keep, "KEPT the file {file} of a kept message is deleted");
            undeleted.extend((exists && requirement == Requirement::Delete).then(|| format!("the file {file}")));
        }
        Ok(undeleted)
    }
}

fn requirement(message: &AckedMessage, log: &[Record]) -> Requirement {
    let last_seq = log.last().map_or(0, |record| record.seq);
    let is_trimmed = TRIMMED_GROUPS.contains(&message.group) && message.seq + DEFAULT_RULE_COUNT <= last_seq;
    if message.is_erased || is_trimmed {
        Requirement::Delete
    } else if message.group == ERASED_GROUP || message.sender == ERASED_USER {
        Requirement::Either
    } else {
        Requirement::Keep
    }
}

/// A bucket that is slow and often fails, sometimes after it has deleted the object.
pub(super) struct SimBucket(pub Arc<Deployment>);

impl ObjectStore for SimBucket {
    fn delete<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), String>> {
        let deployment = &self.0;
        Box::pin(async move {
            deployment.sleep_ms(1, 200).await;
            let fails = deployment.chance(200);
            if (!fails || deployment.chance(300)) && lock(&deployment.expected).objects.remove(&Text::from(id)) {
                deployment.count("object deleted");
            }
            deployment.sleep_ms(1, 200).await;
            if fails { Err("503 SlowDown".to_owned()) } else { Ok(()) }
        })
    }
}
