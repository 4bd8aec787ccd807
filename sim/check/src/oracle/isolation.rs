//! INV-24: commands are in the log of their channel's commands, and nothing else is.

use super::{Logs, broken};
use crate::history::payloads::tag;
use crate::history::{History, Violation};

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for (channel, log) in logs.iter().enumerate() {
        let commands = h.channels[channel].origin.is_some();
        for r in log {
            judged += 1;
            let known = tag(&r.payload).and_then(|t| h.intent_of(t, Some(channel as u32)));
            let here =
                known.is_some_and(|i| h.intents[i as usize].channel == Some(h.channel_of_generation(channel as u32)));
            if r.flags.sync_once() != commands || !here {
                let name = h.show_channel(channel as u32);
                let what = format!("{name} seq {}: {:?} does not belong here", r.seq, r.client_msg_no);
                return broken("INV-24", u64::MAX, what);
            }
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_proto::Flags;

    #[test]
    fn commands_stay_among_themselves() {
        let mut h = history(&[]);
        let commands = h.commands(0);
        fine(check, &h, &log(2));
        let mut logs = vec![Vec::new(), log(1).remove(0)];
        logs[1][0].flags = Flags::SYNC_ONCE;
        h.intents[0].channel = Some(commands);
        fine(check, &h, &logs);
        broken_by(check, &h, &log(1), "INV-24");
        logs.swap(0, 1);
        broken_by(check, &h, &logs, "INV-24");
    }
}
