//! Checks of the rounds of `redrive_workload.rs` in which every command has succeeded:
//! - Every message that REDRIVE has counted arrives in its topic, although the topic of the dead
//!   letters is deleted right after it (`LevelChange::RedriveRepliesLast`).
//! - At every level, the deletions count each published message exactly once.

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::CheckResult;
use crate::sim::history::{History, Record};

/// Checks each complete round.
pub fn check(history: &History) -> CheckResult {
    let Some(client) = history.records().iter().find(|record| matches!(record.op, Op::Redrive(_))) else {
        return Ok(());
    };
    let records: Vec<&Record> =
        history.records().iter().filter(|record| record.client == client.client).collect();
    for round in records.chunks(7).filter(|round| round.iter().all(|record| record.succeeded())) {
        let [_, publish, _, redrive, delete_letters, delete_topic, purge] = round else { continue };
        let count = |record: &Record| match record.reply() {
            Some(Reply::Int(count)) => usize::try_from(*count).unwrap_or(0),
            Some(Reply::Array(replies)) => replies.len(),
            _ => 0,
        };
        let replies_last =
            redrive.places.first().is_some_and(|place| place.level.has(LevelChange::RedriveRepliesLast));
        if replies_last && count(delete_topic) < count(redrive) {
            return Err(format!("{}, but only {} messages arrived", redrive.describe(), count(delete_topic)));
        }
        let deleted = count(delete_letters) + count(delete_topic) + count(purge);
        if deleted != count(publish) {
            return Err(format!(
                "{}; of {} messages, {deleted} were deleted",
                redrive.describe(),
                count(publish)
            ));
        }
    }
    Ok(())
}
