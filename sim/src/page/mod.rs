//! Writes the page of a failure: one HTML file without scripts or external resources.
//!
//! The page repeats the run with a timeline (`world::timeline`), selects the entries that concern the violation
//! (`selection`), and draws them with one lane per participant.

mod html;
mod overview;
mod selection;
mod text;

use crate::run::{Outcome, finish, run_guarded};
use crate::world::timeline::Timeline;
use crate::world::{Phase, RunOptions, World};
use std::path::Path;
use wukong_check::history::Violation;
use wukong_check::scenario::Scenario;
use wukong_core::Shard;

/// Runs a world to its end, and keeps its timeline up to date.
pub fn run_with_timeline(world: &mut World<Shard>) {
    world.timeline = Some(Timeline::default());
    world.update_timeline();
    while world.phase != Phase::Finished && world.step() {
        world.update_timeline();
    }
}

/// Returns the page for `violation`. `world` has run with [`run_with_timeline`], and `outcome` is its result.
#[must_use]
pub fn render(world: &World<Shard>, outcome: &Outcome, violation: &Violation) -> String {
    html::render(world, outcome, violation, &selection::select(world, outcome, violation))
}

/// Repeats a failed run, and writes the page for its `violation` to `path`.
///
/// # Errors
/// Returns an error if the file cannot be written, or if the run panics before it starts.
pub fn write(scenario: &Scenario, violation: &Violation, path: &Path) -> std::io::Result<()> {
    let run = |world: &mut World<Shard>| {
        run_with_timeline(world);
        finish(world)
    };
    let (outcome, world) = run_guarded(scenario, RunOptions::default(), run);
    let mut world = world.ok_or_else(|| std::io::Error::other("the run panics before its first event"))?;
    // A panic ends the run in the middle of a step.
    world.update_timeline();
    std::fs::write(path, render(&world, &outcome, violation))
}
