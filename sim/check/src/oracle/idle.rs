//! INV-30: a connection is closed as idle when nothing was heard of it for three minutes, and not before.

use super::{Logs, SILENT, broken};
use crate::clock::SEC;
use crate::history::{Event, History, Violation};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    // Clocks drift by less than a second in three minutes; a shard that stands still notices late.
    let late = 3 * SEC + h.pause_max;
    let frozen = super::spans(h).frozen;
    // Where users may send little, what was read long ago is still being decoded.
    let paced = h.pace != wukong_api::config::UserLimits::default();
    let mut judged = 0;
    for (at, event) in &h.events {
        let Event::Silent { link, span, closed } = *event else { continue };
        judged += 1;
        if closed && span + SEC < SILENT {
            let what = format!("{} was closed as idle after {} ms", h.show_link(link), span / 1_000_000);
            return broken("INV-30", *at, what);
        }
        if span > SILENT + late && !frozen[link as usize] && !paced {
            let what = format!("{} was silent for {} s and still open", h.show_link(link), span / SEC);
            return broken("INV-30", *at, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn silence_ends_a_connection_in_time() {
        let silent = |s: u64, closed| Event::Silent { link: 0, span: s * SEC, closed };
        good(check, &[(200, silent(180, true))], 0);
        good(check, &[(200, silent(182, false))], 0);
        bad(check, &[(200, silent(100, true))], 0, "INV-30");
        bad(check, &[(200, silent(190, false))], 0, "INV-30");
    }
}
