//! Decides whether the directory knows a user, and records the first login of a user (http-api 6.14).

use crate::ctx::Ctx;
use crate::ids::channel::person_key;
use crate::ids::{SlotId, kind};
use crate::store::keys::{self, table};
use crate::store::{Family, Query, QueryResult};
use crate::tables::Command;
use crate::tables::users::directory::DirectoryCommand;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Returns whether the directory is enabled and the feature level allows it.
pub const fn has_directory(ctx: &Ctx) -> bool {
    ctx.config.directory && ctx.feature_level() >= 2
}

/// Returns the queries for the rows of which any one makes a user known.
pub fn queries(slot: SlotId, uid: &Text) -> Vec<Query> {
    let rows = [keys::directory_entry(slot, uid), keys::user_profile(slot, uid), keys::record(slot, &person_key(uid))];
    let ranges = [keys::devices_range(slot, uid), keys::user_rows_range(slot, table::MEMBERSHIP, uid)];
    let rows = rows.map(|key| Query::Get { family: Family::Meta, key });
    rows.into_iter().chain(ranges.map(|range| Query::page(Family::Meta, range, 1, 1))).collect()
}

/// Returns whether the `results` of [`queries`] show a known user, or `None` if a failed query leaves that open.
pub fn decide(results: &[QueryResult]) -> Option<bool> {
    let has_row = results.iter().any(|result| match result {
        QueryResult::Point(row) => row.is_some(),
        QueryResult::Page { rows, .. } => !rows.is_empty(),
        QueryResult::Unreadable(_) => false,
    });
    (has_row || results.iter().all(QueryResult::is_readable)).then_some(has_row)
}

/// Returns the key of the row that a login must create if it is missing, or `None` if the login records nothing.
///
/// Visitors can choose any number of uids, and a login must work while disk space is low.
pub fn login_key(ctx: &Ctx, slot: SlotId, uid: &str) -> Option<Bytes> {
    (has_directory(ctx) && !kind::is_visitor(uid) && !ctx.disk.space_low).then(|| keys::directory_entry(slot, uid))
}

/// Returns the command that creates the row of [`login_key`].
pub fn login_command(uid: &Text) -> Command {
    Command::Directory(DirectoryCommand::RecordLogin { uid: uid.detached() })
}
