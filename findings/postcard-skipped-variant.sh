#!/usr/bin/env bash
# postcard 1.2.0 with serde 1.0.229 (Rust): storing the events of a group in a file.
#
# Expected: marking one enum variant with `#[serde(skip)]` does not affect the other variants.
# Actual: `Left` is written and is read back as `Banned`. postcard encodes the index of a variant, not its name. serde
# counts the skipped variant when serializing but not when deserializing, so all later variants are off by one.
# Advice: with a format that encodes variants by index, put skipped variants last, and test a round trip of every
# variant.
# Observed on 2026-12-21.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/src"
cd "$dir"

cat > Cargo.toml <<'TOML'
[package]
name = "events"
version = "0.0.0"
edition = "2021"
[dependencies]
postcard = { version = "=1.2.0", default-features = false, features = ["alloc"] }
serde = { version = "=1.0.229", features = ["derive"] }
[workspace]
TOML

cat > src/main.rs <<'RUST'
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
enum Event {
    Joined { user: u32 },
    /// Displayed but never stored.
    #[serde(skip)]
    #[allow(dead_code)]
    Typing,
    Left { user: u32 },
    Banned { user: u32 },
}

fn main() {
    for event in [Event::Joined { user: 7 }, Event::Left { user: 7 }] {
        let bytes = postcard::to_allocvec(&event).unwrap();
        let read: Event = postcard::from_bytes(&bytes).unwrap();
        println!("{event:?} -> {read:?}");
    }
}
RUST

timeout 50 cargo fetch -q || exit 2
actual=$(cargo run -q)
echo "$actual"
diff <(echo "$actual") - <<'EXPECTED' || exit 1
Joined { user: 7 } -> Joined { user: 7 }
Left { user: 7 } -> Banned { user: 7 }
EXPECTED
