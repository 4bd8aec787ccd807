//! Fuzzes the reader of flight recordings, with a valid, partial or missing header.
//!
//! A flight recording stores the inputs of a shard for a later replay. It consists of a header and a sequence of items.
//! The fuzz input is used as the bytes of the items. The items that decode must stay the same when they are encoded and
//! decoded again. This check is skipped if one of the items is a shard message.

use bytes::Bytes;
use wukong_core::ids::{Incarnation, StoreId};
use wukong_core::rng::Seed;
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{BootInfo, ShardConfig};
use wukong_flight::{Encoder, Header, ItemReader, RecordedInput, RecorderKey, RecordingError, RecordingItem};

const KEY: RecorderKey = RecorderKey([9; 32]);

fn header() -> Header {
    Header {
        config: ShardConfig::default(),
        boot: BootInfo { store: StoreId(7), incarnation: Incarnation(1) },
        seed: Seed { keys: [1; 32], jitter: [2; 32] },
        started_at: Now { mono: Instant(5), wall: WallTime(1_700_000_000_000) },
    }
}

/// Returns an encoder and a recording that contains only the header.
fn start_recording() -> (Encoder, Vec<u8>) {
    let mut file = Vec::new();
    (Encoder::start(&header(), &KEY, &mut file), file)
}

/// Runs the target on one input. Panics if a check fails.
pub fn run(input: &[u8]) {
    // Try the input with no header and with partial headers.
    for prefix in [&b""[..], b"WKFLIGHT", &start_recording().1[..9]] {
        let file = Bytes::from([prefix, input].concat());
        if let Ok((_, items)) = ItemReader::open(file, &KEY) {
            assert!(items.take(1_000).all(|item| !format!("{item:?}").is_empty()));
        }
    }
    let (mut encoder, mut reencoded) = start_recording();
    let file = Bytes::from([&reencoded[..], input].concat());
    let mut items_read = Vec::new();
    for item in ItemReader::open(file.clone(), &KEY).expect("the header is valid").1 {
        match &item {
            Ok(RecordingItem::Handled { now, input: RecordedInput::Input(input) }) => {
                encoder.encode_input(*now, input, &mut reencoded)
            }
            Ok(RecordingItem::Drained { hash }) => encoder.encode_drain(*hash, &mut reencoded),
            // A recording holds only the ordinal number of a shard message, not its content. The encoder assigns that
            // number itself, so this item cannot be encoded again.
            Ok(RecordingItem::Handled { input: RecordedInput::ShardMsg { .. }, .. }) => return,
            Err(error) => {
                assert!(matches!(error, RecordingError::Corrupt { at } if *at < file.len()), "{error}");
                continue;
            }
        }
        items_read.push(format!("{item:?}"));
    }
    let reread = ItemReader::open(reencoded.into(), &KEY).expect("the header is valid").1;
    assert_eq!(reread.map(|item| format!("{item:?}")).collect::<Vec<_>>(), items_read);
}
