//! The JSON form of the reactions to a message.

use wukong_api::api::ReactionSummaries;
use wukong_types::messages::Message;
use wukong_types::reactions::ReactionCount;

/// Returns the totals and the reader's own reaction for the message at `seq`.
#[must_use]
pub fn reaction_fields(summaries: &ReactionSummaries, seq: u64) -> (Vec<ReactionCount>, String) {
    let Some(summary) = summaries.get(&seq) else { return (Vec::new(), String::new()) };
    let counts = summary.counts.iter().map(|(emoji, count)| ReactionCount { emoji: emoji.to_string(), count: *count });
    (counts.collect(), summary.own.to_string())
}

/// Adds the reactions to `message`.
#[must_use]
pub fn with_reactions<'a>(mut message: Message<'a>, summaries: &ReactionSummaries) -> Message<'a> {
    (message.reactions, message.own_reaction) = reaction_fields(summaries, message.message_seq);
    message
}
