//! Draws the overview of a page: leaders, downtimes and faults of each node on a linear time axis.

use super::selection::Selection;
use super::text::seconds;
use crate::world::timeline::{Entry, Kind, Lane};
use std::fmt::Write as _;
use std::ops::Range;
use wukong_check::clock::MS;
use wukong_check::history::History;
use wukong_check::scenario::fault::FaultKind;
use wukong_check::scenario::line::Value as _;

/// The x coordinates of the time axis.
const AXIS: Range<f64> = 40.0..1_140.0;
const BAR_HEIGHT: usize = 15;
/// The number of slots whose leaders are drawn.
const SLOTS_MAX: usize = 3;

/// The state of a node during a [`Period`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Leads(u16),
    Down,
    Fault(FaultKind),
}

/// A period in which a node is in one state.
pub struct Period {
    pub node: usize,
    pub state: State,
    /// The period in nanoseconds.
    pub time: Range<u64>,
    /// The period as indexes into the timeline.
    pub entries: Range<usize>,
}

/// Returns the periods of all nodes.
pub fn periods(history: &History, entries: &[Entry]) -> Vec<Period> {
    let mut periods: Vec<Period> = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let Some(Lane::Node(node)) = entry.from else { continue };
        let (state, starts) = match entry.kind {
            Kind::Leader { slot, on } => (State::Leads(slot), on),
            Kind::Exit | Kind::Boot => (State::Down, entry.kind == Kind::Exit),
            _ => continue,
        };
        if starts {
            periods.push(Period { node, state, time: entry.at..u64::MAX, entries: index..usize::MAX });
        } else if let Some(period) = periods.iter_mut().rfind(|period| period.node == node && period.state == state) {
            period.time.end = period.time.end.min(entry.at);
            period.entries.end = period.entries.end.min(index);
        }
    }
    let index_at = |at| entries.partition_point(|entry| entry.at < at);
    for node in 0..history.nodes.max(1) {
        for (kind, from, to) in history.faults_of(node as u8).filter(|(_, from, to)| from < to) {
            let state = State::Fault(kind);
            periods.push(Period { node, state, time: from..to, entries: index_at(from)..index_at(to) });
        }
    }
    periods
}

/// Returns the overview as an SVG element. `at` is the time of the violation.
pub fn render(nodes: usize, periods: &[Period], selection: &Selection, at: u64) -> String {
    let end = selection.rows.last().map_or(at, |row| row.entry.at).max(MS) / 20 * 21;
    let x = |time: u64| AXIS.start + (AXIS.end - AXIS.start) * time.min(end) as f64 / end as f64;
    let slots: Vec<u16> =
        selection.slots.iter().map(|(slot, _)| *slot).take(if nodes > 1 { SLOTS_MAX } else { 0 }).collect();
    let lane_height = (slots.len() + 1) * BAR_HEIGHT + 8;
    let bottom = 18 + nodes * lane_height;
    let mut svg = format!(r#"<svg viewBox="0 0 1160 {}">"#, bottom + 20);
    for node in 0..nodes {
        let top = 18 + node * lane_height;
        let _ = write!(svg, r#"<rect class="lane" x="40" y="{top}" width="1100" height="{}"/>"#, lane_height - 6);
        let _ = write!(svg, r#"<text class="name" x="8" y="{}">n{node}</text>"#, top + lane_height / 2 + 1);
        for period in periods.iter().filter(|period| period.node == node && period.time.start < end) {
            let (class, row, label) = match period.state {
                State::Leads(slot) => {
                    let Some(row) = slots.iter().position(|other| *other == slot) else { continue };
                    (if row == 0 { "leads" } else { "other" }, row, format!("leads slot {slot}"))
                }
                State::Down => ("down", slots.len(), "down".to_owned()),
                State::Fault(kind) => ("fault", slots.len(), kind.show()),
            };
            let left = x(period.time.start);
            let width = (x(period.time.end) - left).max(2.0);
            let y = top + 1 + row * BAR_HEIGHT;
            let _ = write!(svg, r#"<rect class="{class}" x="{left:.1}" y="{y}" width="{width:.1}" height="14">"#);
            let _ = write!(svg, "<title>{label}</title></rect>");
            if width > 6.0 * label.len() as f64 {
                let _ = write!(svg, r#"<text x="{:.1}" y="{}">{label}</text>"#, left + 3.0, y + 11);
            }
        }
    }
    for row in selection.rows.iter().filter(|row| row.is_named && row.entry.kind != Kind::Violation) {
        let _ = write!(svg, r#"<circle cx="{:.1}" cy="{}" r="2.5"/>"#, x(row.entry.at), bottom - 1);
    }
    let steps = (6..).flat_map(|exponent| [1, 2, 5].map(|digit| digit * 10_u64.pow(exponent)));
    let step = steps.into_iter().find(|step| end / step <= 12).unwrap_or(end);
    for time in (0..end).step_by(step as usize) {
        let _ =
            write!(svg, r#"<text class="tick" x="{:.1}" y="{}">{} s</text>"#, x(time), bottom + 15, time as f64 / 1e9);
    }
    let _ = write!(svg, r#"<path d="M{0:.1} 14V{bottom}"/><text class="violation" x="{0:.1}" y="10">"#, x(at));
    svg + &format!("violation at {}</text></svg>", seconds(at, 3))
}
