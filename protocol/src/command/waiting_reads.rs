//! Parses GETPREFIX, and the options AFTER and WAIT, which GETV and LOCKINFO share.

use bytes::Bytes;

use super::argument_reader::{Words, check_name, failure, shown};
use super::parsed::{Parsed, op};
use crate::limits::KEY_MAX;
use crate::op::{GetPrefix, Op, WaitingRead};
use crate::reply::{Code, Failure};

pub(super) fn get_prefix(words: &mut Words<'_>) -> Parsed {
    let prefix = words.next()?;
    if !prefix.is_empty() {
        check_name(&prefix, "prefix", KEY_MAX)?;
    }
    if prefix.ends_with(b"*") {
        return Err(failure(Code::Err, "a prefix is no pattern; leave out the * at its end"));
    }
    let (mut after, mut wait_ms, mut seen) = (None, None, 0);
    while let Some(option) = words.option(&["AFTER", "WAIT"], &mut seen)? {
        match option {
            "AFTER" => after = Some(revision(&words.next()?)?),
            _ => wait_ms = Some(words.millis("WAIT", 0)?),
        }
    }
    let (after, wait_ms) = both(after, wait_ms, words)?.unwrap_or_default();
    op(Op::GetPrefix(GetPrefix { prefix, after, wait_ms }.into()))
}

fn revision(word: &Bytes) -> Result<Vec<u64>, Failure> {
    if word == "0" {
        return Ok(Vec::new());
    }
    GetPrefix::parse_revision(word).ok_or_else(|| {
        let text = format!("'{}' is no revision; send that of the last reply, or 0 at first", shown(word));
        failure(Code::Err, text)
    })
}

fn both<T>(after: Option<T>, wait_ms: Option<u64>, words: &Words<'_>) -> Result<Option<(T, u64)>, Failure> {
    match (after, wait_ms) {
        (Some(_), None) => Err(words.syntax("AFTER needs WAIT ms")),
        (None, Some(_)) => Err(words.syntax("WAIT needs AFTER")),
        (after, wait_ms) => Ok(after.zip(wait_ms)),
    }
}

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
        let wait = both(self.after, self.wait_ms, words)?.filter(|(_, wait_ms)| *wait_ms > 0);
        Ok(wait.map(|(after, wait_ms)| WaitingRead { name: name.clone(), after, wait_ms }))
    }
}
