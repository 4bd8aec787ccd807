//! Tests the checks that the pin command makes when it is applied.

use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Actor;
use wukong_store::keys;
use wukong_store::retention::{Deletions, SeqSet};
use wukong_store::rows::{GenerationRow, RowFormat};
use wukong_store::tables::pins::{MessagePin, SetPin};
use wukong_store::tables::{Command, Outcome};

const SLOT: SlotId = SlotId(3);
const GENERATION: u64 = 9;

#[test]
fn pin_that_is_applied_after_the_deletion_of_its_message_writes_nothing() {
    let channel = ChannelKey { id: "bob@alice".into(), kind: 1 };
    let log = GenerationRow { generation: GENERATION, has_deletions: true, ..GenerationRow::default() };
    let deletions = Deletions { seqs: SeqSet::from_iter([1_u64]), ..Deletions::empty(&channel) };
    let stored: BTreeMap<Bytes, Bytes> = BTreeMap::from([
        (keys::generation_row(SLOT, &channel), log.to_bytes()),
        (keys::deletions(SLOT, GENERATION), deletions.to_bytes()),
    ]);
    let pin = |seq| {
        let command = Command::Pin(Box::new(SetPin {
            channel: channel.clone(),
            actor: Actor::Backend,
            pin: MessagePin { message_id: 77, pinned_at_ms: 1 },
            is_pinned: true,
            replaced_ids: Vec::new(),
            generation: GENERATION,
            seq,
        }));
        let rows: Vec<_> = command.read_keys(SLOT).iter().map(|key| stored.get(key).cloned()).collect();
        let result = command.apply(SLOT, 10, &rows);
        (result.outcome, result.written.len())
    };
    assert_eq!(pin(1), (Outcome::Rejected(ErrorCode::MessageNotFound), 0));
    assert_eq!(pin(2), (Outcome::Done, 1));
}
