//! Replays the flight recordings of one run and verifies that the shards produce the recorded outputs.
//!
//! Outputs are compared once per *drain*, in which a shard is polled until it has no more outputs. A recording contains
//! the hash of each drain.

use super::{Header, ItemReader, OutputHash, RecordedInput, RecorderKey, RecordingError, RecordingItem};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_core::error::BootError;
use wukong_core::ids::ShardId;
use wukong_core::input::Input;
use wukong_core::output::Output;
use wukong_core::shard::Shard;
use wukong_core::shard_msg::ShardMsg;
use wukong_core::time::Now;

/// The recording of one shard.
#[derive(Clone, Debug)]
pub struct Recording {
    /// The arguments with which the shard was created.
    pub header: Header,
    items: ItemReader,
}

impl Recording {
    /// Opens a recording from the contents of its file. Only the header is decoded here.
    ///
    /// # Errors
    /// Fails if the file is not a recording in the supported format, the header is truncated or corrupt, or `key`
    /// belongs to another run.
    pub fn open(file: Bytes, key: &RecorderKey) -> Result<Self, RecordingError> {
        let (header, items) = ItemReader::open(file, key)?;
        Ok(Self { header, items })
    }
}

/// An event that [`replay`] reports to its observer.
#[derive(Clone, Copy, Debug)]
pub enum ReplayEvent<'a> {
    /// An input that the shard is about to handle.
    Input(&'a Input),
    /// An output that the shard has produced.
    Output(&'a Output),
}

/// Totals of a successful replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    /// Number of shards replayed.
    pub shards: usize,
    /// Number of inputs handled by all shards.
    pub inputs: u64,
    /// Number of outputs produced by all shards.
    pub outputs: u64,
    /// Number of drains whose hash was verified.
    pub drains: u64,
}

/// The reason why a replay failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// A shard could not be created from its recorded header.
    #[error("failed to start a shard: {0}")]
    Boot(BootError),
    /// An item of a recording could not be decoded.
    #[error("shard {shard}: {error}")]
    Unreadable {
        /// The shard whose recording is unreadable.
        shard: ShardId,
        /// The decoding error.
        error: RecordingError,
    },
    /// The recordings come from different runs, or a shard has no recording or more than one.
    #[error("replay needs exactly one recording per shard, all from the same run")]
    RecordingSetMismatch,
    /// A drain produced different outputs than in the recorded run.
    #[error(
        "shard {shard}, item {item_index}, {ns} ns: output hash mismatch (recorded {recorded:016x}, replayed \
         {replayed:016x}); replayed outputs:\n  {list}",
        ns = .now.mono.0, list = .outputs.join("\n  ")
    )]
    OutputMismatch {
        /// The shard that diverged.
        shard: ShardId,
        /// The one-based index of the drain item in the shard's recording.
        item_index: u64,
        /// The time of the last input before the drain.
        now: Now,
        /// The output hash in the recording.
        recorded: u64,
        /// The output hash in the replay.
        replayed: u64,
        /// The `Debug` text of each output that the replay produced in this drain.
        outputs: Vec<String>,
    },
    /// The recorded run received a shard message that the replay of the sender did not produce.
    #[error("shard {shard}, item {item_index}: the replay of shard {from} did not produce shard message {ordinal}")]
    MissingShardMsg {
        /// The receiving shard.
        shard: ShardId,
        /// The number of items that had been read from the receiving shard's recording when the replay stopped.
        item_index: u64,
        /// The sending shard.
        from: ShardId,
        /// The zero-based position of the missing message among those from `from` to `shard`.
        ordinal: u64,
    },
}

/// A shard that is being replayed, and its position in the recording.
struct ShardPlayer {
    shard: Shard,
    items: core::iter::Peekable<ItemReader>,
    /// Number of items read so far.
    item_index: u64,
    /// The time of the last input.
    now: Now,
    /// Number of shard messages consumed so far from each sender.
    msgs_received: BTreeMap<ShardId, u64>,
}

/// Shard messages that have been produced but not consumed yet, keyed by `(sender, receiver)`.
type ShardMsgQueues = BTreeMap<(ShardId, ShardId), VecDeque<ShardMsg>>;

/// Replays all shards of one run together and compares the outputs of each drain with the recorded hash. `observer` is
/// called for every input and output.
///
/// # Errors
/// Returns the first divergence from the recorded run, or the reason why the recordings cannot be replayed.
pub fn replay(
    recordings: Vec<Recording>,
    observer: &mut dyn FnMut(ShardId, Now, ReplayEvent<'_>),
) -> Result<ReplaySummary, ReplayError> {
    check_same_run(&recordings)?;
    let mut summary = ReplaySummary { shards: recordings.len(), ..ReplaySummary::default() };
    let mut queues = ShardMsgQueues::new();
    let mut players = Vec::new();
    for Recording { header, items } in recordings {
        let Header { config, boot, seed, started_at } = header;
        let id = config.shard;
        let shard = Shard::new(config, boot, seed, started_at).map_err(ReplayError::Boot)?;
        let player = ShardPlayer {
            shard,
            items: items.peekable(),
            item_index: 0,
            now: started_at,
            msgs_received: BTreeMap::new(),
        };
        players.push((id, player));
    }
    loop {
        let mut progressed = false;
        for (id, player) in &mut players {
            progressed |= play(*id, player, &mut queues, &mut summary, observer)?;
        }
        if !progressed {
            break;
        }
    }
    // A shard with items left is waiting for a shard message that will never be produced.
    for (shard, player) in &mut players {
        if let Some(Ok(RecordingItem::Handled { input: RecordedInput::ShardMsg { from, ordinal }, .. })) =
            player.items.peek()
        {
            let from = *from;
            let ordinal = *ordinal;
            return Err(ReplayError::MissingShardMsg { shard: *shard, item_index: player.item_index, from, ordinal });
        }
    }
    Ok(summary)
}

fn check_same_run(recordings: &[Recording]) -> Result<(), ReplayError> {
    let mut present = Vec::new();
    let first = recordings.first().ok_or(ReplayError::RecordingSetMismatch)?;
    for Recording { header, .. } in recordings {
        let same_run = header.boot.store == first.header.boot.store
            && header.boot.incarnation == first.header.boot.incarnation
            && header.config.shards == first.header.config.shards;
        if !same_run || present.contains(&header.config.shard) {
            return Err(ReplayError::RecordingSetMismatch);
        }
        present.push(header.config.shard);
    }
    if present.len() == usize::from(first.header.config.shards) {
        Ok(())
    } else {
        Err(ReplayError::RecordingSetMismatch)
    }
}

/// Replays one shard until its recording ends or it needs a shard message that has not been produced yet. Returns
/// `true` if it consumed any item.
fn play(
    id: ShardId,
    player: &mut ShardPlayer,
    queues: &mut ShardMsgQueues,
    summary: &mut ReplaySummary,
    observer: &mut dyn FnMut(ShardId, Now, ReplayEvent<'_>),
) -> Result<bool, ReplayError> {
    let mut progressed = false;
    loop {
        if let Some(Ok(RecordingItem::Handled { input: RecordedInput::ShardMsg { from, .. }, .. })) =
            player.items.peek()
            && queues.get(&(*from, id)).is_none_or(VecDeque::is_empty)
        {
            return Ok(progressed);
        }
        let Some(item) = player.items.next() else {
            return Ok(progressed);
        };
        progressed = true;
        player.item_index += 1;
        match item.map_err(|error| ReplayError::Unreadable { shard: id, error })? {
            RecordingItem::Handled { now, input } => {
                let input = match input {
                    RecordedInput::Input(input) => input,
                    RecordedInput::ShardMsg { from, ordinal } => take_shard_msg(id, player, queues, from, ordinal)?,
                };
                player.now = now;
                summary.inputs += 1;
                observer(id, now, ReplayEvent::Input(&input));
                player.shard.handle(now, input);
            }
            RecordingItem::Drained { hash } => {
                summary.drains += 1;
                summary.outputs += drain(id, player, queues, hash, observer)?;
            }
        }
    }
}

fn take_shard_msg(
    id: ShardId,
    player: &mut ShardPlayer,
    queues: &mut ShardMsgQueues,
    from: ShardId,
    ordinal: u64,
) -> Result<Input, ReplayError> {
    let received = player.msgs_received.entry(from).or_default();
    let next_msg = queues.get_mut(&(from, id)).and_then(VecDeque::pop_front);
    match next_msg {
        Some(msg) if *received == ordinal => {
            *received += 1;
            Ok(Input::ShardMsg { from, msg })
        }
        _ => Err(ReplayError::MissingShardMsg { shard: id, item_index: player.item_index, from, ordinal }),
    }
}

/// Drains the shard, compares the output hash with `recorded`, and queues the messages for other shards. Returns the
/// number of outputs.
fn drain(
    id: ShardId,
    player: &mut ShardPlayer,
    queues: &mut ShardMsgQueues,
    recorded: u64,
    observer: &mut dyn FnMut(ShardId, Now, ReplayEvent<'_>),
) -> Result<u64, ReplayError> {
    let mut hash = OutputHash::default();
    let mut outputs = Vec::new();
    while let Some(output) = player.shard.poll_output() {
        hash.add(&output);
        observer(id, player.now, ReplayEvent::Output(&output));
        outputs.push(output);
    }
    let replayed = hash.finish();
    if replayed != recorded {
        let outputs = outputs.iter().map(|o| format!("{o:?}")).collect();
        let now = player.now;
        let item_index = player.item_index;
        return Err(ReplayError::OutputMismatch { shard: id, item_index, now, recorded, replayed, outputs });
    }
    let count = outputs.len() as u64;
    for output in outputs {
        if let Output::ShardMsg { to, msg } = output {
            queues.entry((id, to)).or_default().push_back(msg);
        }
    }
    Ok(count)
}
