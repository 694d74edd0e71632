//! Parses the options AFTER and WAIT, which GETV and LOCKINFO share.

use bytes::Bytes;

use super::argument_reader::Words;
use crate::op::WaitingRead;
use crate::reply::Failure;

#[derive(Default, PartialEq, Eq)]
pub(super) struct WaitOptions {
    after: Option<u64>,
    wait_ms: Option<u64>,
}

impl WaitOptions {
    /// Reads the value of `option`, which is AFTER or WAIT.
    pub(super) fn read(&mut self, option: &str, words: &mut Words<'_>) -> Result<(), Failure> {
        match option {
            "AFTER" => self.after = Some(words.number("AFTER", 0, i64::MAX as u64)?),
            _ => self.wait_ms = Some(words.millis("WAIT", 0)?),
        }
        Ok(())
    }

    /// Returns `None` for an ordinary read. As for LOCK, WAIT 0 is the same as no WAIT.
    pub(super) fn finish(self, name: &Bytes, words: &Words<'_>) -> Result<Option<WaitingRead>, Failure> {
        match (self.after, self.wait_ms) {
            (None, None) | (Some(_), Some(0)) => Ok(None),
            (Some(after), Some(wait_ms)) => Ok(Some(WaitingRead { name: name.clone(), after, wait_ms })),
            (Some(_), None) => Err(words.syntax("AFTER needs WAIT ms")),
            (None, Some(_)) => Err(words.syntax("WAIT needs AFTER")),
        }
    }
}
