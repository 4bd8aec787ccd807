//! The description of a table on disk, and the macro that builds the catalog [`TABLES`] from the list in `mod.rs`.
//!
//! A *table* is a set of rows of one kind in a column family. A key starts with a two-byte slot id, usually followed by
//! a one-byte table id.
//!
//! `wukongim check-data`, backups and the fuzz target `stored` use this catalog to validate rows. The table of keys in
//! docs/internals/storage.md is generated from the catalog.

use super::owners::{Erasure, Owner, RowRules};
use super::{Command, TABLES};
use crate::keys::{NODE_SLOT, parse_log_seq};
use crate::rows::RowFormat;
use crate::tables::key_part::Kind;
use crate::{Family, Query, Record};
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
    /// The parts of the key after the table id.
    pub parts: &'static [Kind],
    /// The thing with which the rows are removed.
    pub owner: Owner,
    /// How an erasure treats the rows.
    pub erasure: Erasure,
    /// Whether the values name users.
    pub has_names: bool,
    /// The effect of losing rows and the remedy, if the operator must act.
    pub loss: Option<&'static str>,
    /// The rules that depend on a row. `None` if the table is the whole column family.
    pub rules: Option<&'static dyn RowRules>,
}

/// The query for one row of type `R`.
pub struct Get<R>(pub Query, pub(super) core::marker::PhantomData<R>);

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
pub trait StoredValue: Sized {
    /// Decodes a value for the rules of its table. Returns `None` if it is corrupt or not a [`RowFormat`].
    fn from_stored(_: &Bytes) -> Option<Self> {
        None
    }

    /// The inverse of [`Self::from_stored`].
    fn to_stored(&self) -> Option<Bytes> {
        None
    }

    /// Implements [`Table::reencode`].
    fn reencode(key: &[u8], row: &Bytes) -> Option<Bytes>;
}

impl<R: RowFormat> StoredValue for R {
    fn from_stored(row: &Bytes) -> Option<Self> {
        R::decode(row).ok()
    }

    fn to_stored(&self) -> Option<Bytes> {
        Some(self.to_bytes())
    }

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
pub enum Empty {}

impl StoredValue for Empty {
    fn reencode(_: &[u8], row: &Bytes) -> Option<Bytes> {
        row.is_empty().then(Bytes::new)
    }
}

/// An entry of a slot log.
pub enum SlotEntry {}

impl StoredValue for SlotEntry {
    fn reencode(_: &[u8], row: &Bytes) -> Option<Bytes> {
        Command::from_entry(row).ok().map(|(epoch, command)| command.to_entry(epoch))
    }
}

/// A row of a staged Raft snapshot (one that is not installed yet), which is a copy of a `meta` row.
pub enum StagedRow {}

impl StoredValue for StagedRow {
    fn reencode(key: &[u8], row: &Bytes) -> Option<Bytes> {
        // The original table id follows the slot id (two bytes) and the id of the snapshot table (one byte).
        let table_id = Some(*key.get(3)?);
        (TABLES.iter().find(|t| t.family == Family::Meta && t.table_id == table_id)?.reencode)(key, row)
    }
}

/// Defines the module `table` with the id and a module for each table, the key functions, and the catalog [`TABLES`].
macro_rules! tables {
    (
        $($family:ident in $scope:ident {$(
            $(#[doc = $doc:literal])+
            $constant:ident = $id:literal, $name:literal, $module:ident($($arg:ident: $part:ident),*) -> $row:ty,
            owner: $owner:ident $(.$rule:ident($($rule_arg:expr),*))*;
        )*})*
        [whole families] {
            $($(#[doc = $whole_doc:literal])+ $whole:ident, $whole_name:literal, $whole_key:literal, $whole_row:ty;)*
        }
    ) => {
        /// The id of each table, and a module for typed access to it. The id is the key byte that follows the slot id,
        /// and is unique only within its column family.
        pub mod table {$($(
            #[doc = concat!("In the column family `", stringify!($family), "`.")]
            $(#[doc = $doc])+
            pub const $constant: u8 = $id;

            $(#[doc = $doc])+
            #[allow(unused, clippy::double_parens, reason = "a key may have no part, or only one")]
            pub mod $module {
                use crate::tables::key_part::{self, Part};
                use crate::tables::owners::{Names, Rules, Typed};
                use crate::tables::*;

                /// The table as a type.
                #[derive(Clone, Copy, Debug)]
                pub struct Rows;

                impl Typed for Rows {
                    type Key = ($(<key_part::$part as Part>::Value),*);
                    type Row = $row;
                    const RULES: Rules<Self::Key, $row> = Rules::<Self::Key, $row>::DEFAULT$(.$rule($($rule_arg),*))*;

                    fn parse(key: &Bytes) -> Option<Self::Key> {
                        let mut rest = key.slice_ref(key.get(3..)?);
                        Some(($(key_part::$part::take(&mut rest)?),*)).filter(|_| rest.is_empty())
                    }

                    fn key_names(($($arg),*): &Self::Key) -> Names {
                        let mut names = Names::default();
                        $(key_part::$part::name($arg, &mut names);)*
                        names
                    }
                }

                #[doc = concat!("Returns the key of a row in the table of ", $name, ".")]
                #[must_use]
                pub fn key(slot: SlotId, $($arg: <key_part::$part as Part>::Arg<'_>),*) -> Bytes {
                    let mut key = crate::keys::prefix(slot, $id, 0 $(+ key_part::$part::size($arg))*);
                    $(key_part::$part::put(&mut key, $arg);)*
                    key.freeze()
                }

                /// Returns the parts of a key, or `None` if it is malformed.
                #[must_use]
                pub fn parse(key: &Bytes) -> Option<<Rows as Typed>::Key> {
                    Rows::parse(key)
                }

                /// Returns the write of one row by a slot command.
                pub(crate) fn put(
                    slot: SlotId, $($arg: <key_part::$part as Part>::Arg<'_>,)* row: &$row,
                ) -> crate::tables::command::WrittenRow {
                    (self::key(slot, $($arg),*), crate::tables::registry::StoredValue::to_stored(row))
                }

                /// Returns the query for one row.
                #[must_use]
                pub fn get(slot: SlotId, $($arg: <key_part::$part as Part>::Arg<'_>),*) -> Get<$row> {
                    let query = crate::Query::Get { family: crate::Family::$family, key: self::key(slot, $($arg),*) };
                    Get(query, core::marker::PhantomData)
                }
            }
        )*)*}

        pub(crate) mod key_functions {
            $($(pub use super::table::$module::key as $module;)*)*
        }

        /// All tables, in the order in which docs/internals/storage.md lists them.
        pub const TABLES: &[Table] = &[
            $($({
                let rules = <table::$module::Rows as owners::Typed>::RULES;
                Table {
                    table_id: Some($id),
                    is_node_scoped: tables!(@is_node $scope),
                    key: concat!($(stringify!($arg), ":", stringify!($part), " "),*),
                    parts: &[$(crate::tables::key_part::Kind::$part),*],
                    owner: owners::Owner::$owner,
                    erasure: rules.erasure,
                    has_names: rules.names.is_some(),
                    loss: rules.loss,
                    rules: Some(&table::$module::Rows),
                    ..tables!(@table $family, $name, "", $row, $($doc)+)
                }
            },)*)*
            $(tables!(@table $whole, $whole_name, $whole_key, $whole_row, $($whole_doc)+),)*
        ];
    };
    (@table $family:ident, $name:literal, $key:literal, $row:ty, $($doc:literal)+) => {
        Table {
            family: crate::Family::$family,
            table_id: None,
            is_node_scoped: false,
            name: $name,
            key: $key,
            row: concat!("`", stringify!($row), "`:", $($doc),+),
            reencode: <$row as registry::StoredValue>::reencode,
            parts: &[],
            owner: owners::Owner::Replica,
            erasure: owners::Erasure::Removed,
            has_names: false,
            loss: None,
            rules: None,
        }
    };
    (@is_node Node) => { true };
    (@is_node Slot) => { false };
}

pub(super) use tables;
