//! Checks INV-24: commands (`sync_once` messages) are stored in the log of their command channel, and that log contains
//! nothing else.

use super::{Logs, violation};
use crate::history::payloads::tag;
use crate::history::{History, Violation};

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for (channel, log) in logs.iter().enumerate() {
        let is_command_log = h.channels[channel].origin.is_some();
        for r in log {
            checked += 1;
            let intent = tag(&r.payload).and_then(|i| h.intents.get(i as usize));
            let belongs_here = intent.is_some_and(|i| i.channel == Some(channel as u32));
            if r.flags.sync_once() != is_command_log || !belongs_here {
                let name = h.show_channel(channel as u32);
                let message = format!("{name} seq {}: message {:?} is stored in the wrong log", r.seq, r.client_msg_no);
                return violation("INV-24", u64::MAX, message);
            }
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_proto::Flags;

    #[test]
    fn commands_are_stored_only_in_command_log() {
        let mut h = history(&[]);
        let commands = h.intern_command_channel(0);
        assert_passes(check, &h, &log(2));
        let mut logs = vec![Vec::new(), log(1).remove(0)];
        logs[1][0].flags = Flags::SYNC_ONCE;
        h.intents[0].channel = Some(commands);
        assert_passes(check, &h, &logs);
        assert_violates(check, &h, &log(1), "INV-24");
        logs.swap(0, 1);
        assert_violates(check, &h, &logs, "INV-24");
    }
}
