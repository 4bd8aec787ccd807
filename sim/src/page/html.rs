//! Formats a page: the violation, the overview, one row per selected event, and the scenario.

use super::overview::{self, Period, State};
use super::selection::{Row, Selection};
use super::text::{escape, seconds, shorten};
use crate::run::Outcome;
use crate::world::World;
use crate::world::timeline::{Kind, Lane};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use wukong_check::clock::SEC;
use wukong_check::history::Violation;
use wukong_core::Shard;

const STYLE: &str = include_str!("style.css");
/// The width of a lane in pixels, as in `style.css`.
const LANE_WIDTH: usize = 34;

/// The data that all rows need.
struct Table<'a> {
    world: &'a World<Shard>,
    lanes: Vec<Lane>,
    periods: &'a [Period],
    /// The slot whose leader is marked in the lanes.
    slot: Option<u16>,
}

impl Table<'_> {
    fn name(&self, lane: Lane) -> String {
        match lane {
            Lane::Device(device) => escape(&self.world.devices[device as usize].name),
            Lane::Backend => "backend".to_owned(),
            Lane::Node(n) => format!("n{n}"),
            Lane::Hooks => "hook receiver".to_owned(),
        }
    }

    /// Returns one cell per lane, with the state of its node at the entry with this index.
    fn lane_cells(&self, index: usize) -> String {
        let mut out = String::new();
        for lane in &self.lanes {
            let periods = self.periods.iter().filter(|p| Lane::Node(p.node) == *lane && p.entries.contains(&index));
            let class = |period: &Period| match period.state {
                State::Leads(slot) => (Some(slot) == self.slot).then_some(" leads"),
                State::Down => Some(" down"),
                State::Fault(_) => Some(" fault"),
            };
            let kind = if matches!(lane, Lane::Node(_)) { "node" } else { "client" };
            let _ = write!(out, r#"<i class="{kind}{}"></i>"#, periods.filter_map(class).collect::<String>());
        }
        out
    }

    /// Returns the dot and the arrow of a row.
    fn marks(&self, row: &Row) -> String {
        let center = |lane| Some(self.lanes.binary_search(&lane?).ok()? * LANE_WIDTH + LANE_WIDTH / 2);
        let Some(from) = center(row.entry.from) else { return String::new() };
        let arrow = center(row.entry.to).map(|to| {
            let direction = if to > from { "right" } else { "left" };
            format!(r#"<s class="{direction}" style="left:{}px;width:{}px"></s>"#, from.min(to), from.abs_diff(to))
        });
        format!(r#"<u style="left:{from}px"></u>{}"#, arrow.unwrap_or_default())
    }

    fn row(&self, row: &Row) -> String {
        let entry = &row.entry;
        let class = match entry.kind {
            Kind::Violation => "violation",
            Kind::Loss | Kind::Exit => "loss",
            Kind::Fault => "fault",
            Kind::Leader { .. } | Kind::Channel => "leader",
            Kind::Message | Kind::Read | Kind::Write | Kind::Hook if row.is_named => "named",
            _ if row.is_named => "detail",
            _ => "context",
        };
        let who = entry.from.into_iter().chain(entry.to).map(|lane| self.name(lane)).collect::<Vec<_>>().join(" → ");
        let chars_max = if row.is_named && entry.kind != Kind::Violation { 900 } else { 320 };
        let mut text = escape(&shorten(&entry.text, chars_max));
        if row.repeats > 0 {
            let _ = write!(text, " <em>(and {} more times)</em>", row.repeats);
        }
        let time = format!(r#"<time title="input {}">{}</time>"#, entry.input, seconds(entry.at, 6));
        let lanes = self.lane_cells(row.index) + &self.marks(row);
        format!("<div class=\"row {class}\">{time}<span>{lanes}</span><p><b>{who}</b> {text}</p></div>\n")
    }

    fn render(&self, rows: &[Row]) -> String {
        let names: String = self.lanes.iter().map(|lane| format!("<i><b>{}</b></i>", self.name(*lane))).collect();
        let mut out = format!("<div class=\"row head\"><time></time><span>{names}</span><p></p></div>\n");
        let mut previous: Option<&Row> = None;
        for row in rows {
            if let Some(previous) = previous.filter(|previous| row.entry.at >= previous.entry.at + SEC) {
                let lanes = self.lane_cells(previous.index);
                let gap = seconds(row.entry.at - previous.entry.at, 1);
                let _ = writeln!(out, r#"<div class="row gap"><time>+ {gap}</time><span>{lanes}</span><p></p></div>"#);
            }
            out += &self.row(row);
            previous = Some(row);
        }
        out
    }
}

/// Returns the paragraph that describes the run.
fn summary(world: &World<Shard>, outcome: &Outcome, selection: &Selection) -> String {
    let s = &world.scenario;
    let mut out = format!(
        "Seed {:#x} · nodes: {} · shards per node: {} · actions: {} · faults: {}",
        s.seed,
        s.node.nodes,
        s.node.shards,
        outcome.actions.len() + s.steps.len(),
        s.faults.len()
    );
    for (slot, names) in selection.slots.iter().take(6).filter(|_| s.node.nodes > 1) {
        let names: Vec<&str> = names.iter().take(6).map(|name| name.as_str()).collect();
        let _ = write!(out, " · slot {slot} has {}", escape(&names.join(", ")));
    }
    out
}

/// Returns the paragraph that explains the lanes.
fn legend(table: &Table<'_>, omitted: usize) -> String {
    let leader = table.slot.map(|slot| format!(r#"<i class="node leads"></i>leads slot {slot} "#)).unwrap_or_default();
    let omitted =
        if omitted > 0 { format!(" {omitted} more events are omitted; shrink the run.") } else { String::new() };
    format!(
        "{leader}<i class=\"node down\"></i>down <i class=\"node fault\"></i>fault · Blue rows belong to the messages \
         and calls of the violation. Fields that are empty, zero or false are omitted. n0 has the node ID 7.{omitted}"
    )
}

/// Returns the whole page.
pub fn render(world: &World<Shard>, outcome: &Outcome, violation: &Violation, selection: &Selection) -> String {
    let periods = overview::periods(&world.history, world.timeline.as_ref().map_or(&[], |t| &t.entries));
    let participants = selection.rows.iter().flat_map(|row| row.entry.from.into_iter().chain(row.entry.to));
    let lanes: BTreeSet<Lane> = participants.chain((0..world.nodes.len()).map(Lane::Node)).collect();
    let slot = selection.slots.first().map(|(slot, _)| *slot).filter(|_| world.nodes.len() > 1);
    let table = Table { world, lanes: lanes.into_iter().collect(), periods: &periods, slot };
    let at = violation.at.min(world.now);
    let time = if violation.at == u64::MAX { "the end of the run".to_owned() } else { seconds(at, 6) };
    let title = format!("{} at {time}", violation.invariant);
    let others = outcome.violations.iter().filter(|other| other.invariant != violation.invariant).take(3);
    let others = others.map(|v| format!("<li>Also {}: {}</li>", v.invariant, escape(&shorten(&v.message, 240))));
    // A long expectation must not hide the request in the next line.
    let lines = Vec::from_iter(violation.message.lines().take(8).map(|line| escape(&shorten(line, 500))));
    let sections = [
        format!("<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>{title}</title>"),
        format!("<style>\n{STYLE}</style>"),
        format!("<header><h1>{title}</h1><p>{}</p>", lines.join("<br>")),
        format!("<ul>{}</ul></header>", others.collect::<String>()),
        format!("<p class=\"note\">{}</p>", summary(world, outcome, selection)),
        overview::render(world.nodes.len(), &periods, selection, at),
        format!("<p class=\"note\">{}</p>", legend(&table, selection.omitted)),
        format!("<main>\n{}</main>", table.render(&selection.rows)),
        format!("<h2>Scenario</h2><pre>{}</pre></html>\n", escape(&world.scenario.to_text())),
    ];
    sections.join("\n")
}
