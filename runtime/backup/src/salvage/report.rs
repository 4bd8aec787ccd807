//! The report of the data that a salvage could not restore, as text and as a JSON file.

use crate::Result;
use serde::Serialize;
use std::path::{Path, PathBuf};
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::keys::table;
use wukong_api::tables::{TABLES, Table};
use wukong_storage::file;

/// The name of the report in the restored directory.
const REPORT_FILE: &str = "salvage-report.json";
/// Maximum number of channels per slot, and of seq ranges per channel, in the text. The file lists all of them.
const LISTED_MAX: usize = 20;

/// The lost messages of one channel.
#[derive(Serialize)]
pub struct ChannelLoss {
    /// The stored channel id. For a chat between two users, it contains both uids.
    pub channel_id: String,
    pub channel_type: u8,
    /// The first and last seq of each lost range.
    pub seqs: Vec<[u64; 2]>,
    /// Whether the channel's last seq is unknown, so that the last range may include seqs that were never used.
    pub is_estimate: bool,
    /// Whether the list of the channel's deleted messages is lost. `seqs` then includes the deleted messages, and the
    /// readable messages that were left out because they may have been deleted.
    pub may_be_deleted: bool,
}

/// The losses of one slot.
#[derive(Serialize)]
pub struct SlotLoss {
    slot: u16,
    /// The names of the tables that may have lost rows.
    tables: Vec<&'static str>,
    /// The effects of the lost rows, with remedies.
    warnings: Vec<&'static str>,
    /// The channels that have lost messages.
    pub channels: Vec<ChannelLoss>,
    /// Whether channels with messages may be lost together with their names.
    #[serde(skip)]
    pub has_unknown_channels: bool,
    /// The highest seq of the channels whose names are lost, or 0 if none is known.
    #[serde(skip)]
    pub unknown_channels_last_seq: u64,
}

impl SlotLoss {
    /// Returns the losses of a slot without its channels. `is_lost` tells whether the `meta` table with a given id may
    /// have lost rows.
    pub fn new(slot: SlotId, is_lost: impl Fn(u8) -> bool) -> Self {
        let is_backed_up = |id: u8| ![table::APPLIED, table::CLUSTER, table::TOPOLOGY, table::TARGET].contains(&id);
        let is_affected =
            |t: &&Table| t.family == Family::Meta && t.table_id.is_some_and(|id| is_backed_up(id) && is_lost(id));
        Self {
            slot: slot.0,
            tables: TABLES.iter().filter(is_affected).map(|t| t.name).collect(),
            warnings: TABLES.iter().filter(is_affected).filter_map(|t| t.loss).collect(),
            channels: Vec::new(),
            has_unknown_channels: is_lost(table::GENERATION),
            unknown_channels_last_seq: 0,
        }
    }

    /// Returns the losses of a slot of which nothing is left.
    pub fn everything(slot: SlotId) -> Self {
        Self::new(slot, |_| true)
    }

    fn describe(&self, lines: &mut Vec<String>) {
        for channel in self.channels.iter().take(LISTED_MAX) {
            let ranges = Vec::from_iter(channel.seqs.iter().take(LISTED_MAX).map(|[from, to]| format!("{from}-{to}")));
            let notes = [
                (channel.seqs.len() > LISTED_MAX, " and more"),
                (channel.is_estimate, " (the end is an upper bound)"),
                (channel.may_be_deleted, " (includes messages that were or may have been deleted)"),
            ];
            let notes = String::from_iter(notes.iter().filter(|(applies, _)| *applies).map(|(_, note)| *note));
            let id = channel.channel_id.escape_debug();
            let kind = channel.channel_type;
            lines.push(format!("Channel {id} (type {kind}): lost seqs {}{notes}.", ranges.join(", ")));
        }
        if let more @ 1.. = self.channels.len().saturating_sub(LISTED_MAX) {
            lines.push(format!("{more} more channel(s) of slot {} lost messages.", self.slot));
        }
        if !self.tables.is_empty() {
            lines.push(format!("Slot {} may have lost rows of: {}.", self.slot, self.tables.join(", ")));
            lines.extend(self.warnings.iter().map(|warning| format!("  {warning}.")));
        }
    }
}

/// The data that a salvage could not restore.
#[derive(Serialize)]
pub struct LossReport {
    /// The name of the backup.
    pub(super) backup: String,
    /// The number of the backup's messages that are not restored.
    pub(super) lost_messages: u64,
    /// A description of each missing or corrupt file.
    pub(super) files: Vec<String>,
    /// The slots that have lost an object.
    pub(super) slots: Vec<SlotLoss>,
    /// Whether the file `PLUGINS` is lost.
    pub(super) are_plugins_lost: bool,
    /// The seq above which new channels start, before the restore adds its own skip.
    pub(super) new_channels_start_above: u64,
    /// The highest known seq of the channels whose names are lost, or 0 if there is none.
    pub(super) unknown_channels_last_seq: u64,
}

impl LossReport {
    /// Returns whether the restored data may lack anything that the backup contained.
    pub fn has_loss(&self) -> bool {
        let has_loss = |slot: &SlotLoss| !slot.channels.is_empty() || !slot.tables.is_empty();
        self.lost_messages > 0 || self.are_plugins_lost || self.slots.iter().any(has_loss)
    }

    /// Returns the report as text for the operator. Long lists are shortened.
    pub fn to_text(&self) -> String {
        let mut lines = vec![format!("{} message(s) of backup {} are lost.", self.lost_messages, self.backup)];
        self.slots.iter().for_each(|slot| slot.describe(&mut lines));
        if self.are_plugins_lost {
            lines.push("The file PLUGINS is lost. Check the plugin configurations and bots.".to_owned());
        }
        if self.slots.iter().any(|slot| slot.has_unknown_channels) {
            let start = self.new_channels_start_above;
            let last = self.unknown_channels_last_seq;
            lines.push(format!(
                "Lost channels reached seq {last} as far as is known, and new channels start above seq {start}. If a \
                 client has a higher seq of a lost channel, the client must discard that channel's messages."
            ));
        }
        lines.join("\n")
    }

    /// Writes the complete report as JSON into the restored directory `dir`, and returns the path of the file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, dir: &Path) -> Result<PathBuf> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        file::write_atomic(dir, REPORT_FILE, text.as_bytes())?;
        Ok(dir.join(REPORT_FILE))
    }
}
