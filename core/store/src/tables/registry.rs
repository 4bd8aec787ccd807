//! The description of a table on disk, and the macro that builds the catalog [`TABLES`] from the list in `mod.rs`.
//!
//! A *table* is a set of rows of one kind in a column family. A key starts with a two-byte slot id, usually followed by
//! a one-byte table id.
//!
//! `wukongim check-data`, backups and the fuzz target `stored` use this catalog to validate rows. The table of keys in
//! docs/internals/storage.md is generated from the catalog.

use super::{Command, TABLES};
use crate::keys::{NODE_SLOT, parse_log_seq};
use crate::rows::RowFormat;
use crate::{Family, Record};
use alloc::vec::Vec;
use bytes::Bytes;

/// The description of one table on disk.
#[derive(Clone, Copy, Debug)]
pub struct Table {
    /// The column family that contains the table.
    pub family: Family,
    /// The table id, which is the key byte after the slot id. `None` if the table is the whole column family.
    pub table_id: Option<u8>,
    /// Whether the rows belong to the node rather than to a slot. Their keys then start with [`NODE_SLOT`].
    pub is_node_scoped: bool,
    /// The name under which `check-data` reports the number of rows.
    pub name: &'static str,
    /// The layout of the key after the slot id and the table id, as shown in docs/internals/storage.md. Empty if the
    /// key has no further parts.
    pub key: &'static str,
    /// The type of the values and their purpose, as shown in docs/internals/storage.md.
    pub row: &'static str,
    /// Validates a row: takes its key and value, decodes the value and encodes it again. Returns `None` if the format
    /// or the checksum is invalid.
    pub reencode: fn(&[u8], &Bytes) -> Option<Bytes>,
}

impl Table {
    /// Returns the table that `key` belongs to, or `None` if the key matches no table.
    #[must_use]
    pub fn for_key(family: Family, key: &[u8]) -> Option<&'static Self> {
        let is_node_scoped = key.get(..2)? == NODE_SLOT.0.to_be_bytes();
        let table_id = key.get(2).copied();
        TABLES.iter().find(|t| {
            t.family == family && t.is_node_scoped == is_node_scoped && (t.table_id.is_none() || t.table_id == table_id)
        })
    }
}

/// The type of the values of a table.
pub(super) trait StoredValue {
    /// Implements [`Table::reencode`].
    fn reencode(key: &[u8], row: &Bytes) -> Option<Bytes>;
}

impl<R: RowFormat> StoredValue for R {
    fn reencode(_: &[u8], row: &Bytes) -> Option<Bytes> {
        R::decode(row).ok().map(|decoded| decoded.to_bytes())
    }
}

impl StoredValue for Record {
    fn reencode(key: &[u8], row: &Bytes) -> Option<Bytes> {
        let decoded = Self::decode(parse_log_seq(key)?, row).ok()?;
        let mut encoded = Vec::with_capacity(row.len());
        decoded.encode(&mut encoded);
        Some(encoded.into())
    }
}

/// A value that must be empty.
pub(super) enum Empty {}

impl StoredValue for Empty {
    fn reencode(_: &[u8], row: &Bytes) -> Option<Bytes> {
        row.is_empty().then(Bytes::new)
    }
}

/// An entry of a slot log.
pub(super) enum SlotEntry {}

impl StoredValue for SlotEntry {
    fn reencode(_: &[u8], row: &Bytes) -> Option<Bytes> {
        Command::from_entry(row).ok().map(|(epoch, command)| command.to_entry(epoch))
    }
}

/// A row of a staged Raft snapshot (one that is not installed yet), which is a copy of a `meta` row.
pub(super) enum StagedRow {}

impl StoredValue for StagedRow {
    fn reencode(key: &[u8], row: &Bytes) -> Option<Bytes> {
        // The original table id follows the slot id (two bytes) and the id of the snapshot table (one byte).
        let table_id = Some(*key.get(3)?);
        (TABLES.iter().find(|t| t.family == Family::Meta && t.table_id == table_id)?.reencode)(key, row)
    }
}

/// Defines the module `table` with the table ids, and the catalog [`TABLES`].
macro_rules! tables {
    (
        $($family:ident in $scope:ident {
            $($(#[doc = $doc:literal])+ $constant:ident = $id:literal, $name:literal, $key:literal, $row:ty;)*
        })*
        [whole families] {
            $($(#[doc = $whole_doc:literal])+ $whole:ident, $whole_name:literal, $whole_key:literal, $whole_row:ty;)*
        }
    ) => {
        /// Table ids: the key byte that follows the slot id. An id is unique only within its column family.
        pub mod table {
            $($(
                #[doc = concat!("In the column family `", stringify!($family), "`.")]
                $(#[doc = $doc])+
                pub const $constant: u8 = $id;
            )*)*
        }

        /// All tables, in the order in which docs/internals/storage.md lists them.
        pub const TABLES: &[Table] = &[
            $($(tables!(@table $family, Some($id), $scope, $name, $key, $row, $($doc)+),)*)*
            $(tables!(@table $whole, None, Slot, $whole_name, $whole_key, $whole_row, $($whole_doc)+),)*
        ];
    };
    (@table $family:ident, $id:expr, $scope:ident, $name:literal, $key:literal, $row:ty, $($doc:literal)+) => {
        Table {
            family: crate::Family::$family,
            table_id: $id,
            is_node_scoped: tables!(@is_node $scope),
            name: $name,
            key: $key,
            row: concat!("`", stringify!($row), "`:", $($doc),+),
            reencode: <$row as registry::StoredValue>::reencode,
        }
    };
    (@is_node Node) => { true };
    (@is_node Slot) => { false };
}

pub(super) use tables;
