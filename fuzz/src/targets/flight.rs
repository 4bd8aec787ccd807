//! Flight recordings: arbitrary bytes behind a header that is right, and without one.
//!
//! Input: items. What is read can be written, and is read again as the same.

use bytes::Bytes;
use wukong_core::flight::{Bad, Encoder, Header, Item, Items, Recorded, SealKey};
use wukong_core::ids::{Incarnation, StoreId};
use wukong_core::rng::Seed;
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{Boot, ShardConfig};

const KEY: SealKey = SealKey([9; 32]);

fn header() -> Header {
    Header {
        config: ShardConfig::default(),
        boot: Boot { store: StoreId(7), incarnation: Incarnation(1) },
        seed: Seed { keys: [1; 32], jitter: [2; 32] },
        started: Now { mono: Instant(5), wall: WallTime(1_700_000_000_000) },
    }
}

/// A file that holds only the header, and who writes on.
fn begun() -> (Encoder, Vec<u8>) {
    let mut file = Vec::new();
    (Encoder::begin(&header(), &KEY, &mut file), file)
}

/// Checks one input, and panics on a violation.
pub fn run(input: &[u8]) {
    // No header, or the front of one.
    for front in [&b""[..], b"WKFLIGHT", &begun().1[..9]] {
        let file = Bytes::from([front, input].concat());
        if let Ok((_, items)) = Items::open(file, &KEY) {
            assert!(items.take(1_000).all(|item| !format!("{item:?}").is_empty()));
        }
    }
    let (mut encoder, mut again) = begun();
    let file = Bytes::from([&again[..], input].concat());
    let mut read = Vec::new();
    for item in Items::open(file.clone(), &KEY).expect("a header").1 {
        match &item {
            Ok(Item::Handled { now, input: Recorded::Input(input) }) => encoder.input(*now, input, &mut again),
            Ok(Item::Drained { hash }) => encoder.drained(*hash, &mut again),
            // The encoder counts mail by itself.
            Ok(Item::Handled { input: Recorded::Mail { .. }, .. }) => return,
            Err(bad) => {
                assert!(matches!(bad, Bad::Damaged { at } if *at < file.len()), "{bad}");
                continue;
            }
        }
        read.push(format!("{item:?}"));
    }
    let again = Items::open(again.into(), &KEY).expect("a header").1;
    assert_eq!(again.map(|item| format!("{item:?}")).collect::<Vec<_>>(), read);
}
