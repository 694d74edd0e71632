//! What a script asks of the connection of its client.

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::reply::Reply;

use crate::cache::script_reads::ScriptReads;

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
    /// `None` without CLIENT TRACKING, or if the script has not run.
    pub reads: Option<Box<ScriptReads>>,
}

impl ScriptEnd {
    /// The approximate memory, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.result.weight() + self.reads.as_deref().map_or(0, ScriptReads::weight)
    }

    /// Replaces the result, because the changes of the script may not have taken effect.
    pub fn fail(&mut self, error: Reply) {
        self.result = ScriptResult::Reply(error);
        // The error would be late if it had to wait until the node's cache has the keys.
        if let Some(reads) = &mut self.reads {
            reads.forget_values();
        }
    }
}

impl From<Reply> for ScriptEnd {
    fn from(reply: Reply) -> Self {
        Self { result: ScriptResult::Reply(reply), reads: None }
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
