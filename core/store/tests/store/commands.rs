//! Checks the encoding of slot commands, and the rules that every command must follow when it is applied.

use crate::generators::{command, number};
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use wukong_base::ids::{Epoch, SlotId};
use wukong_store::Family;
use wukong_store::keys::table;
use wukong_store::tables::{Command, Outcome, Table};

const SLOT: SlotId = SlotId(3);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn command_round_trips(command in command(), epoch in number().prop_map(Epoch)) {
        prop_assert_eq!(Command::from_entry(&command.to_entry(epoch)), Ok((epoch, command)));
    }
}

proptest! {
    /// Applies a log to an empty slot. `apply` gets only the rows of the declared keys, as it does on a replica.
    #[test]
    fn commands_are_deterministic_and_write_valid_declared_rows(log in prop::collection::vec(command(), 1..40)) {
        let mut stored: BTreeMap<Bytes, Bytes> = BTreeMap::new();
        for (index, command) in (1_u64..).zip(log) {
            let read_keys = command.read_keys(SLOT);
            let rows: Vec<_> = read_keys.iter().map(|key| stored.get(key).cloned()).collect();
            let applied = command.apply(SLOT, index, &rows);
            prop_assert_ne!(&applied.outcome, &Outcome::Corrupt, "{:?}", command);
            // The other replicas apply the decoded entry.
            let (_, decoded) = Command::from_entry(&command.to_entry(Epoch(1))).unwrap();
            prop_assert_eq!(&decoded.read_keys(SLOT), &read_keys);
            prop_assert_eq!(&decoded.apply(SLOT, index, &rows), &applied);
            let mut written_keys = BTreeSet::new();
            for (key, row) in applied.written {
                prop_assert!(written_keys.insert(key.clone()), "{:?} writes {:?} twice", command, key);
                let is_new = matches!(key[2], table::OBSOLETE_LIST | table::LOG_CHANGE | table::USER_CHANGE)
                    || key[2] == table::DIRECTORY_TERM
                    || (key[2] == table::NOTIFICATION_QUEUE && matches!(command, Command::NotificationBatch(_)))
                    || matches!(&command, Command::HookBatches(add) if add.ranges.iter().all(|r| !r.may_be_duplicate))
                    || key.windows(8).any(|part| part == index.to_be_bytes());
                prop_assert!(is_new || read_keys.contains(&key), "{:?} writes {:?} without reading it", command, key);
                prop_assert!(key.starts_with(&SLOT.0.to_be_bytes()));
                let table = Table::for_key(Family::Meta, &key).expect("the key should belong to a table");
                let Some(row) = row else {
                    stored.remove(&key);
                    continue;
                };
                prop_assert_eq!((table.reencode)(&key, &row), Some(row.clone()), "{}", table.name);
                stored.insert(key, row);
            }
        }
    }
}
