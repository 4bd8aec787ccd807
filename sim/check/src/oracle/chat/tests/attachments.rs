//! Tests the oracle of attachments.

use super::*;
use wukong_api::api::{CheckFile, FileState, FileTimeouts};

#[test]
fn file_is_available_exactly_from_its_message_until_the_recall() {
    let sweep = |id: &str| CheckFile { id: id.into(), sweep: Some(FileTimeouts { upload_ms: 1, unused_ms: 1 }) };
    let available = FileState::Available { content_type: Text::EMPTY, name: Text::EMPTY };
    let deletable = FileState::Deletable { is_final: true };
    let sent = Script::new(GROUP_TYPE);
    let recalled = sent.update(MessageChange::Recall, updated(1, true));
    for (script, id, valid, invalid) in [
        (&sent, "first", &available, &deletable),
        (&sent, "unsent", &deletable, &available),
        (&recalled, "first", &deletable, &available),
    ] {
        assert_passes(files::check, &script.call("", sweep(id), valid.clone()).h, &[]);
        assert_violates(files::check, &script.call("", sweep(id), invalid.clone()).h, &[], "FILES");
    }
}
