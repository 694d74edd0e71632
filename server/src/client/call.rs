//! What a connection remembers of a request, to count and time it when it is answered.

use bytes::Bytes;
use quorate_protocol::command::Spec;

/// What a session has done with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// It is unknown, has wrong arguments, or lacks a login or a right.
    Rejected,
    /// It came between MULTI and EXEC.
    Queued,
    Accepted,
}

/// How the duration of a request is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    /// It is answered without the engine, so it counts as 0 and needs no clock.
    Immediate,
    /// It was decoded at this time.
    Since { at_us: u64 },
    /// It may wait, or follows a request that may. So its duration says nothing about the node.
    Waits,
}

/// A request of a client.
pub(super) struct Call {
    /// `None` for an unknown command.
    pub(super) spec: Option<&'static Spec>,
    pub(super) admission: Admission,
    pub(super) timing: Timing,
    /// The words of the request, or the first of them, for the slow log.
    pub(super) words: Vec<Bytes>,
    /// False if a frame has named the command by its number.
    pub(super) begins_with_name: bool,
    /// The number of words that were removed from the end of `words`.
    pub(super) omitted_words: u32,
}

impl Call {
    pub(super) fn new(
        spec: Option<&'static Spec>,
        admission: Admission,
        words: Vec<Bytes>,
        begins_with_name: bool,
    ) -> Self {
        Self { spec, admission, timing: Timing::Immediate, words, begins_with_name, omitted_words: 0 }
    }

    /// Keeps at most `max` words, and frees the memory of the others.
    pub(super) fn shorten(&mut self, max: usize) {
        if self.words.len() > max {
            self.omitted_words += u32::try_from(self.words.len() - max).unwrap_or(0);
            self.words = self.words[..max].to_vec();
        }
    }

    /// The arguments that were kept, without the name of the command.
    pub(super) fn args(&self) -> &[Bytes] {
        self.words.get(usize::from(self.begins_with_name)..).unwrap_or_default()
    }
}
