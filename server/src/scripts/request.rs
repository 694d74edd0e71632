//! What a connection asks of the scheduler.

use bytes::Bytes;
use quorate_protocol::command::{Eval, ScriptSource};

use super::evaluation::ScriptClient;

/// A command about scripts that needs several phases.
#[derive(Debug)]
pub(crate) enum ScriptRequest {
    Eval(EvalRequest),
    /// SCRIPT LOAD of this text.
    Load(Bytes),
    /// SCRIPT EXISTS of these SHA-1s.
    Exists(Vec<Bytes>),
}

/// EVAL or one of its variants.
#[derive(Debug)]
pub(crate) struct EvalRequest {
    pub(crate) eval: Eval,
    /// The scripts that directly follow it in the input, and name keys of the same shard.
    pub(crate) successors: Vec<Eval>,
    pub(crate) client: ScriptClient,
}

impl ScriptRequest {
    /// The memory that the request holds, in bytes, without successors.
    pub(crate) fn weight(&self) -> usize {
        let weight = |words: &[Bytes]| words.iter().map(|word| 32 + word.len()).sum::<usize>();
        match self {
            Self::Eval(EvalRequest { eval, .. }) => {
                let (ScriptSource::Text(script) | ScriptSource::Sha(script)) = &eval.script;
                script.len() + 2 * weight(&eval.keys) + weight(&eval.args)
            }
            Self::Load(text) => text.len(),
            Self::Exists(shas) => weight(shas),
        }
    }

    /// The key that selects the queue of a script.
    pub(crate) fn first_key(&self) -> Option<Bytes> {
        let Self::Eval(EvalRequest { eval, .. }) = self else { return None };
        // The copy does not keep the whole read buffer in memory.
        eval.keys.iter().find(|key| !key.is_empty()).map(|key| Bytes::copy_from_slice(key))
    }
}
