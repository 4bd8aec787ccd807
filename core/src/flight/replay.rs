//! Running a recording again.

use super::{Header, ItemReader, OutputHash, RecordedInput, RecorderKey, RecordingError, RecordingItem};
use crate::error::BootError;
use crate::ids::ShardId;
use crate::input::Input;
use crate::output::Output;
use crate::shard::Shard;
use crate::shard_msg::ShardMsg;
use crate::time::Now;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;

/// The recording of one shard.
#[derive(Clone, Debug)]
pub struct Recording {
    pub header: Header,
    items: ItemReader,
}

impl Recording {
    /// # Errors
    /// This is not a recording of this format, or the key is another's.
    pub fn open(file: Bytes, key: &RecorderKey) -> Result<Self, RecordingError> {
        let (header, items) = ItemReader::open(file, key)?;
        Ok(Self { header, items })
    }
}

/// What passes by during a replay.
#[derive(Clone, Copy, Debug)]
pub enum ReplayEvent<'a> {
    Input(&'a Input),
    Output(&'a Output),
}

/// A replay that gave what the run gave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    pub shards: usize,
    pub inputs: u64,
    pub outputs: u64,
    pub drains: u64,
}

/// Why a replay ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayError {
    Boot(BootError),
    Unreadable {
        shard: ShardId,
        error: RecordingError,
    },
    /// The recordings are not those of all shards of one run.
    RecordingSetMismatch,
    /// The shard gave something else than in the run. `outputs` is what it gave now, since the last drain.
    OutputMismatch {
        shard: ShardId,
        item_index: u64,
        now: Now,
        recorded: u64,
        replayed: u64,
        outputs: Vec<String>,
    },
    /// The run received mail that the sender's replay does not give.
    MissingShardMsg {
        shard: ShardId,
        item_index: u64,
        from: ShardId,
        ordinal: u64,
    },
}

impl fmt::Display for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boot(e) => write!(f, "a shard does not start: {e}"),
            Self::Unreadable { shard, error } => write!(f, "shard {shard}: {error}"),
            Self::RecordingSetMismatch => {
                f.write_str("the recordings of all shards of one run are needed, and of no other run")
            }
            Self::OutputMismatch { shard, item_index, now, recorded, replayed, outputs } => {
                write!(
                    f,
                    "shard {shard}, item {item_index}, {} ns: the run gave outputs with hash {recorded:016x}, the replay {replayed:016x}:",
                    now.mono.0
                )?;
                outputs.iter().try_for_each(|o| write!(f, "\n  {o}"))
            }
            Self::MissingShardMsg { shard, item_index, from, ordinal } => {
                write!(f, "shard {shard}, item {item_index}: mail {ordinal} of shard {from} is not there")
            }
        }
    }
}

struct ShardPlayer {
    shard: Shard,
    items: core::iter::Peekable<ItemReader>,
    item_index: u64,
    now: Now,
    /// Mail taken so far, by sender.
    msgs_received: BTreeMap<ShardId, u64>,
}

type ShardMsgQueues = BTreeMap<(ShardId, ShardId), VecDeque<ShardMsg>>;

/// Runs the shards of one run again, all together, and compares what each drain gives. `see` is shown everything.
///
/// # Errors
/// The first difference.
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
    // Whoever has items left waits for mail that never comes.
    for (shard, player) in &mut players {
        if let Some(Ok(RecordingItem::Handled { input: RecordedInput::ShardMsg { from, ordinal }, .. })) =
            player.items.peek()
        {
            let (from, ordinal) = (*from, *ordinal);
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

/// Plays one shard until it ends or waits for mail. Returns whether it got anywhere.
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
        let (now, item_index) = (player.now, player.item_index);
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
