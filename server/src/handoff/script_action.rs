//! What a script asks of the connection of its client.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::reply::Reply;

/// The next action of a script.
#[derive(Debug)]
pub enum ScriptAction {
    /// Send this request to the engine, and pass its reply to the script. Until then, the script
    /// holds this number of further bytes.
    Request(RequestKind, usize),
    /// Send these results to the client: that of the script, and those of its first successors. The
    /// other successors have had no effect.
    End(Vec<ScriptEnd>),
}

/// How a script has ended.
#[derive(Debug)]
pub struct ScriptEnd {
    /// What the client gets.
    pub result: ScriptResult,
    /// The keys that a client with its own cache must drop.
    pub read_keys: BTreeSet<Bytes>,
}

impl From<Reply> for ScriptEnd {
    fn from(reply: Reply) -> Self {
        Self { result: ScriptResult::Reply(reply), read_keys: BTreeSet::new() }
    }
}

/// The reply to a command about scripts.
#[derive(Debug)]
pub enum ScriptResult {
    /// An error, or the reply to SCRIPT.
    Reply(Reply),
    /// What the script has returned, in the dialect of the client.
    Encoded(Bytes),
}

impl ScriptResult {
    /// The approximate memory of the result, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Reply(reply) => reply.weight(),
            Self::Encoded(bytes) => bytes.len(),
        }
    }
}
