//! Tells a client that a higher feature level would accept its command.
//!
//! Client sessions store replies, so the error texts of a released level must not change. The
//! advice is therefore added when a reply leaves its replica.

use alloc::format;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::reply::Reply;

const REFUSALS_OF_LEVEL_3: [&str; 3] = [
    "this shard has 65536 topics, which",
    "the topic stores 1048576 publisher IDs",
    "the topic holds more than 20000 messages with",
];

pub(crate) fn with_level_of_limit(reply: Reply) -> Reply {
    match reply.failure() {
        Some(failure) if REFUSALS_OF_LEVEL_3.iter().any(|words| failure.text.contains(words)) => {
            let level = LevelChange::QueueLimitsRaised.level();
            Reply::error(failure.code, format!("{}; feature level {level} raises this limit", failure.text))
        }
        _ => reply,
    }
}
