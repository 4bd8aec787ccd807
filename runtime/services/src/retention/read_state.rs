//! Counts and removes *read state* during an erasure: read receipts, activations of conversations, and bindings of
//! command channels.

use super::Retention;
use super::scans::sum_scans;
use bytes::Bytes;
use wukong_api::api::{EraseReadState, ReadStateScope};
use wukong_api::error::Refusal;
use wukong_api::ids::SlotId;
use wukong_search::Subject;

impl Retention {
    /// Erases the read state of `subject` and returns the number of its rows. A dry run only counts them.
    pub(super) async fn erase_read_state(&self, subject: &Subject, dry_run: bool) -> Result<u64, Refusal> {
        let scopes = match subject {
            Subject::Channel(key) => vec![ReadStateScope::ChannelReceipts(key.clone())],
            Subject::User(uid) => (0..self.slots)
                .map(|slot| ReadStateScope::UserReceipts(SlotId(slot), uid.clone()))
                .chain([ReadStateScope::Activations(uid.clone()), ReadStateScope::Bindings(uid.clone())])
                .collect(),
        };
        let scans: Vec<_> = scopes.into_iter().map(|scope| self.erase_scope(scope, dry_run)).collect();
        sum_scans(scans).await
    }

    async fn erase_scope(&self, scope: ReadStateScope, dry_run: bool) -> Result<u64, Refusal> {
        let (mut total, mut position) = (0, Some(Bytes::new()));
        while let Some(after) = position {
            let page = self.call_with_retries(EraseReadState { scope: scope.clone(), after, dry_run }).await?;
            (total, position) = (total + page.count, page.next);
        }
        Ok(total)
    }
}
