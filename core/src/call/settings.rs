//! The API calls that read and change a setting group.

use super::{AwaitOutcome, CORRUPT, CallEnv, CallState, Execute, StepResult, into_rows, respond, wait};
use crate::api::{ChangeSettings, ReadSettings, SettingsPage};
use crate::error::Refusal;
use crate::store::rows::{Counter, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use crate::tables::settings::{self, SettingRow};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

impl Execute for ChangeSettings {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        env.propose(call, env.slot_of(&self.group), Command::Settings(self))?;
        wait(AwaitOutcome(()))
    }
}

fn version_query(env: &CallEnv<'_>, group: &str) -> Result<Query, Refusal> {
    Ok(Query::Get { family: Family::Meta, key: settings::version_key(env.led_slot(env.slot_of(group))?, group) })
}

fn decode_version(results: Option<Vec<QueryResult>>) -> Result<u64, Refusal> {
    let row = into_rows(results)?.pop().ok_or(CORRUPT)?;
    row.map_or(Ok(0), |row| Counter::decode(&row).map(|counter| counter.value).map_err(|_| CORRUPT))
}

impl Execute for ReadSettings {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        env.load(call, [version_query(env, &self.group)?]);
        wait(self)
    }
}

impl CallState for ReadSettings {
    /// Loads the page, and then the version again.
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let (version, slot) = (decode_version(results)?, env.slot_of(&self.group));
        if self.known_version == Some(version) {
            return respond(SettingsPage { version, values: Vec::new(), more: false });
        }
        let key = |name: &[u8]| settings::key(slot, &self.group, name);
        let from = self.after.as_ref().map_or_else(|| key(&[]), |after| keys::after(&key(after.as_bytes())));
        let (rows_max, bytes_max) = (env.ctx.config.page_sizes.rows, settings::VALUE_BYTES_MAX as u32);
        // No UTF-8 text starts with 0xff.
        let page = Query::Range { family: Family::Meta, from, to: key(&[0xff]), rows_max, bytes_max, reverse: false };
        env.load(call, [page, version_query(env, &self.group)?]);
        wait(AwaitPage { version, prefix_len: key(&[]).len() })
    }
}

/// Waits for the page of a [`ReadSettings`] call.
#[derive(Clone, Debug)]
struct AwaitPage {
    /// The version of the group before the page was loaded.
    version: u64,
    /// The length of the storage key's part that all rows of the group have in common.
    prefix_len: usize,
}

impl CallState for AwaitPage {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, mut results: Option<Vec<QueryResult>>) -> StepResult {
        let version = decode_version(results.as_mut().map(|results| Vec::from_iter(results.pop())))?;
        if version != self.version {
            return Err(Refusal::Busy);
        }
        let (rows, more) = QueryResult::page(results).map_err(Refusal::Store)?;
        let values = rows.iter().map(|(key, row)| {
            Some((Text::try_from(key.slice(self.prefix_len..)).ok()?, SettingRow::decode(row).ok()?.0))
        });
        respond(SettingsPage { version, values: values.collect::<Option<_>>().ok_or(CORRUPT)?, more })
    }
}
