//! The owner and the other rules that each table declares. Deletion, erasure, backup and salvage know no table by name,
//! but follow these rules.
//!
//! A row is removed with its [`Owner`]. The erasure of a user also removes the rows of channels, members and messages
//! that *name* the user, in every slot: by a uid in the key, by a channel id that contains the uid, or through
//! [`Rules::names`].

use super::registry::StoredValue;
use crate::retention::SeqSet;
use crate::rows::CorruptRow;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, channel};
use wukong_proto::Text;

/// The thing with which the rows of a table are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A user. The rows are in the user's slot, and their keys start with the uid.
    User,
    /// A channel. The rows are in the channel's slot, and their keys start with the channel or its log's generation.
    Channel,
    /// A user in a channel. The rows are stored like those of a channel, and removed with either of the two.
    Member,
    /// A message. The keys start like those of a channel, and continue with the seq. A command that writes such a row
    /// must check that the message is not deleted.
    Message,
    /// An attachment. Its link must not reveal names, so only the value names the user and the channel. The row is
    /// erased with either of the two.
    File,
    /// A report. The rows are in the reporter's slot, and only the value names the two users and the channel. The row
    /// is erased with any of the three.
    Report,
    /// This store's replica of a channel log, which removes the rows when it prunes the log.
    Replica,
    /// No part of the chat state.
    System,
}

/// What a row refers to.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// The user.
    pub user: Option<Text>,
    /// A second user, such as the other participant of a person or agent channel that the row identifies by its users.
    pub peer: Option<Text>,
    /// The channel.
    pub channel: Option<ChannelKey>,
    /// The generation of the channel's log.
    pub generation: Option<u64>,
    /// The seq of the message.
    pub seq: Option<u64>,
}

/// A count in the report of an erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// `devices`.
    Devices,
    /// `conversations`.
    Conversations,
    /// `streams`.
    Streams,
    /// `read_state`.
    ReadState,
}

/// How an erasure treats the rows of a table. Each exception has its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Erasure {
    /// See [`Owner`].
    Removed,
    /// See [`Rules::reduced`].
    Reduced(&'static str),
    /// See [`Rules::removed_by`].
    RemovedBy(&'static str),
    /// See [`Rules::kept`].
    Kept(&'static str),
}

/// Lowers the seqs of a row to the ends of channel logs that have lost messages. The next messages would otherwise
/// count as read, deleted or delivered.
pub struct SeqClamp<'a> {
    /// The channel that the row's key names, if it is known.
    pub channel: Option<ChannelKey>,
    /// Returns the given seq or the last seq of the channel, whichever is lower.
    pub limit: &'a mut dyn FnMut(&ChannelKey, u64) -> u64,
    /// Set if the row concerns only lost messages, and must be dropped.
    pub is_lost: bool,
}

impl SeqClamp<'_> {
    /// Selects the channel to which the following seqs belong.
    pub fn of(&mut self, channel: &ChannelKey) -> &mut Self {
        self.channel = Some(channel.clone());
        self
    }

    /// Selects the log of the selected channel's command messages.
    pub fn commands(&mut self) -> &mut Self {
        self.channel.iter_mut().for_each(|key| key.id = channel::command_id(&key.id));
        self
    }

    /// Lowers `seq`.
    pub fn seq(&mut self, seq: &mut u64) -> &mut Self {
        *seq = self.channel.as_ref().map_or(*seq, |channel| (self.limit)(channel, *seq));
        self
    }

    /// Removes the lost seqs from `seqs`.
    pub fn set(&mut self, seqs: &mut SeqSet) -> &mut Self {
        let mut last = seqs.last();
        self.seq(&mut last);
        *seqs = seqs.difference(&SeqSet::default(), last);
        self
    }

    /// Drops the row if the message at `seq` is lost.
    pub fn require(&mut self, seq: u64) -> &mut Self {
        let mut clamped = seq;
        self.seq(&mut clamped);
        self.is_lost |= clamped < seq;
        self
    }
}

type ClampFn<R> = for<'a, 'b> fn(&mut R, &'a mut SeqClamp<'b>) -> &'a mut SeqClamp<'b>;
type RestFn<K, R> = fn(&K, R) -> Option<R>;
type TallyFn<K, R> = fn(&K, R) -> &'static [Tally];

/// The rules of a table with the key type `K` and the row type `R`, other than its owner.
pub struct Rules<K, R> {
    pub(super) erasure: Erasure,
    pub(super) loss: Option<&'static str>,
    pub(super) names: Option<fn(R, &mut Names)>,
    pub(super) position: Option<fn(&mut R) -> &mut u64>,
    rest: RestFn<K, R>,
    tally: TallyFn<K, R>,
    seqs: Option<ClampFn<R>>,
}

impl<K, R> Rules<K, R> {
    pub(super) const DEFAULT: Self = Self {
        erasure: Erasure::Removed,
        loss: None,
        names: None,
        position: None,
        rest: |_, _| None,
        tally: |_, _| &[],
        seqs: None,
    };

    /// The rows outlive every erasure.
    pub const fn kept(self, reason: &'static str) -> Self {
        Self { erasure: Erasure::Kept(reason), ..self }
    }

    /// The table's own commands remove the rows, because other rows must change with them.
    pub const fn removed_by(self, commands: &'static str) -> Self {
        Self { erasure: Erasure::RemovedBy(commands), ..self }
    }

    /// An erasure leaves what `rest` returns for each row. A second call must change nothing.
    pub const fn reduced(self, reason: &'static str, rest: RestFn<K, R>) -> Self {
        Self { erasure: Erasure::Reduced(reason), rest, ..self }
    }

    /// The value names a user, whose erasure must find the row. `names` adds to the names in the key.
    pub const fn names(self, names: fn(R, &mut Names)) -> Self {
        Self { names: Some(names), ..self }
    }

    /// The report of an erasure adds each row to the counts that `tally` returns.
    pub const fn counted(self, tally: TallyFn<K, R>) -> Self {
        Self { tally, ..self }
    }

    /// The value contains seqs, which `seqs` passes to the clamp. A seq in the key needs no rule.
    pub const fn seqs(self, seqs: ClampFn<R>) -> Self {
        Self { seqs: Some(seqs), ..self }
    }

    /// The rows are listed in a [change feed](crate::tables::changes). `position` returns the field that holds their
    /// position.
    pub const fn feed(self, position: fn(&mut R) -> &mut u64) -> Self {
        Self { position: Some(position), ..self }
    }

    /// The effect of losing rows, and the remedy, for the report of a salvage.
    pub const fn loss(self, warning: &'static str) -> Self {
        Self { loss: Some(warning), ..self }
    }
}

/// A table with its types.
pub trait Typed: 'static {
    /// The parts of the key after the table id: a tuple, unless there is only one.
    type Key;
    /// The value.
    type Row: StoredValue;
    /// The table's rules.
    const RULES: Rules<Self::Key, Self::Row>;

    /// Parses a complete key. Returns `None` if it is malformed.
    fn parse(key: &Bytes) -> Option<Self::Key>;
    /// Returns the names in a key.
    fn key_names(key: &Self::Key) -> Names;
}

/// Applies the rules of a table to its encoded rows.
pub trait RowRules: Sync + core::fmt::Debug {
    /// Returns what a row names, or `None` if the key is malformed. A corrupt value names nothing.
    fn names(&self, key: &Bytes, row: &Bytes) -> Option<Names>;
    /// Returns what an erasure leaves of a row. It leaves nothing of a corrupt row.
    fn rest(&self, key: &Bytes, row: &Bytes) -> Option<Bytes>;
    /// Returns the position of a row in its change feed, or `None` if the table has no feed or the row is corrupt.
    fn position(&self, row: &Bytes) -> Option<u64>;
    /// Returns the counts to which the erasure of a row adds, or `None` if the row is corrupt.
    fn tally(&self, key: &Bytes, row: &Bytes) -> Option<&'static [Tally]>;
    /// Returns the value with its seqs clamped. Fails if the table has seqs and the value is corrupt.
    fn clamp(&self, row: &Bytes, clamp: &mut SeqClamp<'_>) -> Result<Bytes, CorruptRow>;
}

impl<T: Typed + Sync + core::fmt::Debug> RowRules for T {
    fn names(&self, key: &Bytes, row: &Bytes) -> Option<Names> {
        let mut names = T::key_names(&T::parse(key)?);
        if let Some(add) = T::RULES.names
            && let Some(row) = T::Row::from_stored(row)
        {
            add(row, &mut names);
        }
        Some(names)
    }

    fn rest(&self, key: &Bytes, row: &Bytes) -> Option<Bytes> {
        (T::RULES.rest)(&T::parse(key)?, T::Row::from_stored(row)?)?.to_stored()
    }

    fn position(&self, row: &Bytes) -> Option<u64> {
        Some(*T::RULES.position?(&mut T::Row::from_stored(row)?))
    }

    fn tally(&self, key: &Bytes, row: &Bytes) -> Option<&'static [Tally]> {
        Some((T::RULES.tally)(&T::parse(key)?, T::Row::from_stored(row)?))
    }

    fn clamp(&self, row: &Bytes, clamp: &mut SeqClamp<'_>) -> Result<Bytes, CorruptRow> {
        let Some(seqs) = T::RULES.seqs else { return Ok(row.clone()) };
        let mut row = T::Row::from_stored(row).ok_or(CorruptRow)?;
        seqs(&mut row, clamp);
        row.to_stored().ok_or(CorruptRow)
    }
}
