//! Row formats: `u8 format | body | u32 crc32(everything before)`. A row that fails the check is never served. A row has one form only:
//! one that is decoded is encoded to the same bytes, and everything else is damaged.

use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, ChannelNo, Epoch, Incarnation, NodeId, Position, StoreId};
use wukong_base::time::SteadyClock;
use wukong_proto::Text;

pub use wukong_base::replica::{Assignment, Replica};

/// A row failed its checksum, ends early, or has an unknown format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorruptRow;

/// Reads a checked row front to back.
pub struct RowReader {
    body: Bytes,
    at: usize,
}

impl RowReader {
    /// # Errors
    /// Checksum or format mismatch.
    pub fn open(row: &Bytes, format: u8) -> Result<Self, CorruptRow> {
        let n = row.len().checked_sub(4).ok_or(CorruptRow)?;
        let crc = u32::from_be_bytes(row[n..].try_into().map_err(|_| CorruptRow)?);
        if crc32fast::hash(&row[..n]) != crc {
            return Err(CorruptRow);
        }
        Self::open_unchecked(row, format)
    }

    /// The same without the checksum, for a row that this process sealed and has kept in memory.
    ///
    /// # Errors
    /// It has another format.
    pub fn open_unchecked(row: &Bytes, format: u8) -> Result<Self, CorruptRow> {
        let n = row.len().saturating_sub(4);
        if n == 0 || row[0] != format {
            return Err(CorruptRow);
        }
        Ok(Self { body: row.slice(1..n), at: 0 })
    }

    fn take(&mut self, n: usize) -> Result<&[u8], CorruptRow> {
        let bytes = self.body.get(self.at..self.at + n).ok_or(CorruptRow)?;
        self.at += n;
        Ok(bytes)
    }

    /// # Errors
    /// The row ends early; the same for all readers below.
    pub fn u8(&mut self) -> Result<u8, CorruptRow> {
        Ok(self.take(1)?[0])
    }

    pub fn u16(&mut self) -> Result<u16, CorruptRow> {
        Ok(u16::from_be_bytes(self.take(2)?.try_into().map_err(|_| CorruptRow)?))
    }

    pub fn u32(&mut self) -> Result<u32, CorruptRow> {
        Ok(u32::from_be_bytes(self.take(4)?.try_into().map_err(|_| CorruptRow)?))
    }

    pub fn u64(&mut self) -> Result<u64, CorruptRow> {
        Ok(u64::from_be_bytes(self.take(8)?.try_into().map_err(|_| CorruptRow)?))
    }

    pub fn text(&mut self) -> Result<Text, CorruptRow> {
        let n = usize::from(self.u16()?);
        if self.body.len() < self.at + n {
            return Err(CorruptRow);
        }
        let text = Text::try_from(self.body.slice(self.at..self.at + n)).map_err(|_| CorruptRow)?;
        self.at += n;
        Ok(text)
    }

    /// Bytes with a length before them, as [`put_text`] writes them.
    pub fn bytes16(&mut self) -> Result<Vec<u8>, CorruptRow> {
        let n = usize::from(self.u16()?);
        Ok(self.take(n)?.to_vec())
    }

    /// The same, as [`put_bytes32`] writes them.
    pub fn bytes32(&mut self) -> Result<Bytes, CorruptRow> {
        let n = self.u32()? as usize;
        if self.body.len() - self.at < n {
            return Err(CorruptRow);
        }
        let bytes = self.body.slice(self.at..self.at + n);
        self.at += n;
        Ok(bytes)
    }

    /// A byte of flags, of which only `known` ones may be set.
    pub fn bits(&mut self, allowed: u8) -> Result<u8, CorruptRow> {
        let bits = self.u8()?;
        if bits & !allowed == 0 { Ok(bits) } else { Err(CorruptRow) }
    }

    pub fn flag(&mut self) -> Result<bool, CorruptRow> {
        Ok(self.bits(1)? != 0)
    }

    #[must_use]
    pub fn rest(mut self) -> Bytes {
        self.body.split_off(self.at)
    }

    /// A last part that most rows lack: it is written only when it is not the default.
    pub fn optional<T: Default + PartialEq>(
        &mut self,
        read: fn(&mut Self) -> Result<T, CorruptRow>,
    ) -> Result<T, CorruptRow> {
        if self.at == self.body.len() {
            return Ok(T::default());
        }
        Some(read(self)?).filter(|part| *part != T::default()).ok_or(CorruptRow)
    }

    /// # Errors
    /// Something is left.
    pub fn finish(self) -> Result<(), CorruptRow> {
        if self.at == self.body.len() { Ok(()) } else { Err(CorruptRow) }
    }
}

/// Appends `u16 length | bytes`. Ids are bounded far below 64 KiB by limits.rs.
pub fn put_text(out: &mut Vec<u8>, s: impl AsRef<[u8]>) {
    let s = s.as_ref();
    assert!(s.len() <= usize::from(u16::MAX), "text in a row longer than 64 KiB");
    out.extend_from_slice(&(s.len() as u16).to_be_bytes());
    out.extend_from_slice(s);
}

/// Appends `u32 length | bytes`.
pub(crate) fn put_bytes32(out: &mut Vec<u8>, bytes: &[u8]) {
    assert!(u32::try_from(bytes.len()).is_ok(), "a part of a row beyond 4 GiB");
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Ends the row that began at `start`.
pub fn append_checksum(out: &mut Vec<u8>, start: usize) {
    let crc = crc32fast::hash(&out[start..]);
    out.extend_from_slice(&crc.to_be_bytes());
}

/// A row type with a fixed body.
pub trait RowFormat: Sized {
    const FORMAT: u8;
    fn encode_body(&self, out: &mut Vec<u8>);
    /// # Errors
    /// The row ends early or holds an impossible value.
    fn decode_body(row: &mut RowReader) -> Result<Self, CorruptRow>;

    fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.push(Self::FORMAT);
        self.encode_body(out);
        append_checksum(out, start);
    }

    fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        self.encode(&mut out);
        Bytes::from(out)
    }

    /// # Errors
    /// The row is damaged.
    fn decode(row: &Bytes) -> Result<Self, CorruptRow> {
        let mut row = RowReader::open(row, Self::FORMAT)?;
        let decoded = Self::decode_body(&mut row)?;
        row.finish()?;
        Ok(decoded)
    }
}

macro_rules! row {
    ($(#[$doc:meta])* $name:ident { $($(#[$fdoc:meta])* $field:ident: $ty:ty = $get:expr, $put:expr;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name { $($(#[$fdoc])* pub $field: $ty,)* }
        impl RowFormat for $name {
            const FORMAT: u8 = 1;
            fn encode_body(&self, out: &mut Vec<u8>) {
                $( { let put: fn(&$ty, &mut Vec<u8>) = $put; put(&self.$field, out); } )*
            }
            fn decode_body(row: &mut RowReader) -> Result<Self, CorruptRow> {
                Ok(Self { $($field: { let get: fn(&mut RowReader) -> Result<$ty, CorruptRow> = $get; get(row)? },)* })
            }
        }
    };
}

pub(crate) fn put_channel(c: &ChannelKey, out: &mut Vec<u8>) {
    put_text(out, &c.id);
    out.push(c.kind);
}

pub(crate) fn get_channel(r: &mut RowReader) -> Result<ChannelKey, CorruptRow> {
    Ok(ChannelKey { id: r.text()?, kind: r.u8()? })
}

pub(crate) fn put_u64(v: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(&v.to_be_bytes());
}

row! {
    /// A snapshot of a slot lies aside, whole.
    SnapshotRow {
        base: Position = |r| Ok(Position { epoch: Epoch(r.u64()?), index: r.u64()? }),
            |v, o| { put_u64(v.epoch.0, o); put_u64(v.index, o); };
    }
}

row! {
    /// Hard state of an elected group (cluster-and-raft 4.4).
    HardState {
        epoch: Epoch = |r| Ok(Epoch(r.u64()?)), |v, o| put_u64(v.0, o);
        /// 0 = no vote in this epoch.
        voted_for: NodeId = |r| Ok(NodeId(r.u16()?)), |v, o| o.extend_from_slice(&v.0.to_be_bytes());
    }
}

row! {
    /// Start of an epoch: `at` = last index before it (cluster-and-raft 4.3).
    EpochMarkerRow {
        at: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

row! {
    /// A slot's commit hint and the position its log starts after.
    CommitHint {
        hw: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        base: Position = |r| Ok(Position { epoch: Epoch(r.u64()?), index: r.u64()? }),
            |v, o| { put_u64(v.epoch.0, o); put_u64(v.index, o); };
    }
}

row! {
    /// What a slot machine has applied, written in the batch that applied it.
    AppliedIndex {
        index: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

row! {
    /// A plain counter: next channel number of a slot, end of a reserved id block.
    Counter {
        value: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

row! {
    /// The steady time of a process, which all its shards have in common.
    SteadyTimeRow {
        incarnation: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        steady: SteadyClock = |r| Ok(SteadyClock { start_wall_ms: r.u64()?, ahead_ms: r.u64()? }),
            |v, o| { put_u64(v.start_wall_ms, o); put_u64(v.ahead_ms, o); };
    }
}

/// Replica-local head of a channel's log (docs/internals/storage.md, "Reading a cold channel"). Exact when the channel is settled;
/// otherwise a dirty row exists and the log may hold up to `limits::HEAD_INTERVAL_ENTRIES` + one append more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelHead {
    pub channel_no: ChannelNo,
    /// Index of the Create command; tells a recreated channel from its predecessor.
    pub generation: u64,
    /// Promised epoch of this replica (its hard state).
    pub epoch: Epoch,
    /// Last log position known when the row was written.
    pub end: Position,
    pub hw: u64,
    /// Everything up to this seq was accepted by every recipient partition.
    pub distributed: u64,
    /// No message above this seq has an audience, also in a dirty log.
    pub audience_to: u64,
    /// No message above this seq and up to `hw` has a lifetime.
    pub expiring_to: u64,
}

impl RowFormat for ChannelHead {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        let Self { channel_no, generation, epoch, end, hw, distributed, audience_to, expiring_to } = *self;
        let fields =
            [channel_no.0, generation, epoch.0, end.epoch.0, end.index, hw, distributed, audience_to, expiring_to];
        let omitted = if expiring_to > 0 { 0 } else { 1 + usize::from(audience_to == 0) };
        fields[..fields.len() - omitted].iter().for_each(|v| put_u64(*v, out));
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let (channel_no, generation, epoch) = (ChannelNo(r.u64()?), r.u64()?, Epoch(r.u64()?));
        let (end, hw, distributed) = (Position { epoch: Epoch(r.u64()?), index: r.u64()? }, r.u64()?, r.u64()?);
        let (audience_to, expiring_to) = r.optional(|r| Ok((r.u64()?, r.optional(RowReader::u64)?)))?;
        Ok(Self { channel_no, generation, epoch, end, hw, distributed, audience_to, expiring_to })
    }
}

row! {
    /// Dedup row: where the message with this (sender, client_msg_no) is (semantics 4.8.2).
    DedupRow {
        seq: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        message_id: i64 = |r| Ok(r.u64()? as i64), |v, o| o.extend_from_slice(&v.to_be_bytes());
        /// FNV-1a 64 of the client's plaintext payload.
        payload_hash: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

row! {
    /// Where a message id is.
    MessageLocation {
        channel_no: ChannelNo = |r| Ok(ChannelNo(r.u64()?)), |v, o| put_u64(v.0, o);
        seq: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

row! {
    /// A device's credentials, slot of the uid (semantics 3.3.1).
    Device {
        token: Text = |r| r.text(), |v, o| put_text(o, v);
        /// 0 slave, 1 master.
        level: u8 = |r| r.u8(), |v, o| o.push(*v);
    }
}

row! {
    /// Replicated flags of a channel, slot of the channel.
    ChannelMeta {
        /// Both participants of a person channel have their membership row.
        directory_ready: bool = |r| r.flag(), |v, o| o.push(u8::from(*v));
    }
}

row! {
    /// A user's part in a channel, slot of the uid (semantics 6.2.7).
    Membership {
        live: bool = |r| r.flag(), |v, o| o.push(u8::from(*v));
        join_seq: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        read_seq: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        deleted_to: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        /// Version of the membership source; an older one is ignored.
        version: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
        updated_ms: u64 = |r| r.u64(), |v, o| put_u64(*v, o);
    }
}

pub(crate) fn put_replica(r: Replica, out: &mut Vec<u8>) {
    out.extend_from_slice(&r.node.0.to_be_bytes());
    out.extend_from_slice(&r.store.0.to_be_bytes());
}

pub(crate) fn get_replica(r: &mut RowReader) -> Result<Replica, CorruptRow> {
    let node = NodeId(r.u16()?);
    let store = StoreId((u128::from(r.u64()?) << 64) | u128::from(r.u64()?));
    Ok(Replica { node, store })
}

/// Replicas of one list: their count is one byte.
pub(crate) const REPLICAS_MAX: usize = u8::MAX as usize;

pub(crate) fn put_replicas(list: &[Replica], out: &mut Vec<u8>) {
    assert!(list.len() <= REPLICAS_MAX, "more replicas than a row may hold");
    out.push(list.len() as u8);
    for r in list {
        put_replica(*r, out);
    }
}

pub(crate) fn get_replicas(r: &mut RowReader) -> Result<Vec<Replica>, CorruptRow> {
    (0..r.u8()?).map(|_| get_replica(r)).collect()
}

impl RowFormat for Assignment {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.generation, out);
        put_u64(self.epoch.0, out);
        put_u64(self.config_version, out);
        out.push(u8::from(self.leader.is_some()));
        if let Some((replica, incarnation)) = self.leader {
            put_replica(replica, out);
            put_u64(incarnation.0, out);
        }
        put_replicas(&self.voters, out);
        put_replicas(&self.voters_out, out);
        put_replicas(&self.learners, out);
        put_u64(self.retention_floor, out);
        out.push(u8::from(self.deleted));
        put_u64(self.last_seq, out);
        out.extend(self.has_deletions.then_some(1));
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let (generation, epoch, config_version) = (r.u64()?, Epoch(r.u64()?), r.u64()?);
        let leader = if r.flag()? { Some((get_replica(r)?, Incarnation(r.u64()?))) } else { None };
        Ok(Self {
            generation,
            epoch,
            config_version,
            leader,
            voters: get_replicas(r)?,
            voters_out: get_replicas(r)?,
            learners: get_replicas(r)?,
            retention_floor: r.u64()?,
            deleted: r.flag()?,
            last_seq: r.u64()?,
            has_deletions: r.optional(RowReader::flag)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_round_trip_and_corruption_is_detected() {
        let replica = Replica { node: NodeId(1), store: StoreId(7 << 64 | 9) };
        let a = Assignment {
            generation: 4,
            epoch: Epoch(2),
            leader: Some((replica, Incarnation(3))),
            voters: alloc::vec![replica],
            last_seq: 5,
            ..Assignment::default()
        };
        let row = a.to_bytes();
        assert_eq!(Assignment::decode(&row), Ok(a));
        let d = Device { token: Text::from("tok"), level: 1 };
        assert_eq!(Device::decode(&d.to_bytes()), Ok(d));
        assert_eq!(Device::decode(&row.slice(..row.len() - 1)), Err(CorruptRow));
        assert_eq!(Assignment::decode(&Bytes::new()), Err(CorruptRow));
    }

    #[test]
    fn non_canonical_row_is_rejected() {
        let with_checksum = |body: &[u8]| {
            let mut row = body.to_vec();
            append_checksum(&mut row, 0);
            Bytes::from(row)
        };
        assert_eq!(ChannelMeta::decode(&with_checksum(&[1, 1])), Ok(ChannelMeta { directory_ready: true }));
        assert_eq!(ChannelMeta::decode(&with_checksum(&[1, 2])), Err(CorruptRow), "a flag is 0 or 1");
        assert_eq!(ChannelMeta::decode(&with_checksum(&[1, 1, 0])), Err(CorruptRow), "nothing follows");
    }
}
