//! The arguments of EXEC in the binary protocol. There, one EXEC request contains the whole
//! transaction. So the client sends no MULTI and no separate requests for the commands.
//!
//! ```text
//! number of watched keys │ for each: key, version
//! for each command:        number of its words, the words (first the name of the command)
//! ```
//!
//! Numbers are decimal, as in the arguments of all commands.

use bytes::Bytes;

use super::argument_reader::{failure, integer, shown};
use super::parsed::{Command, ConnectionCommand};
use super::request::parse_as;
use super::table::find;
use crate::limits::MULTI_MAX;
use crate::reply::{Code, Failure};

/// A transaction, decoded from the arguments of an EXEC request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecArgs<'a> {
    /// The watched keys, each with the version that the client has read. 0 means that the key did
    /// not exist.
    pub watched: Vec<(Bytes, u64)>,
    /// For each command, its name and arguments. No command is empty.
    pub commands: Vec<&'a [Bytes]>,
}

/// Removes a number from the front of the arguments and returns it. `what` describes the number for
/// the text of an error.
fn take_number(args: &mut &[Bytes], what: &str) -> Result<u64, Failure> {
    let Some((word, rest)) = args.split_first() else { return Err(malformed(&format!("{what} is missing"))) };
    *args = rest;
    let number = integer(word).and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| malformed(&format!("{what} must be a number, not '{}'", shown(word))))
}

/// Removes the first `count` arguments and returns them. `what` describes them for the text of an
/// error.
fn take_words<'a>(args: &mut &'a [Bytes], count: u64, what: &str) -> Result<&'a [Bytes], Failure> {
    let words = usize::try_from(count).ok().and_then(|count| args.split_at_checked(count));
    let (words, rest) = words.ok_or_else(|| malformed(&format!("{what} has fewer words than announced")))?;
    *args = rest;
    Ok(words)
}

fn malformed(what: &str) -> Failure {
    let text = format!(
        "malformed EXEC: {what}; a binary EXEC carries the whole transaction, see \"Transactions\" in \
         docs/protocol.md"
    );
    failure(Code::Err, text)
}

impl<'a> ExecArgs<'a> {
    /// Decodes the arguments of EXEC. The commands are not parsed yet. It stops after the first
    /// command beyond `MULTI_MAX` and one STRICT, at which the caller refuses the transaction.
    ///
    /// # Errors
    /// If the arguments do not have the format that the top of this file describes, or if a watched
    /// key is not valid for WATCH.
    pub fn decode(mut args: &'a [Bytes]) -> Result<Self, Failure> {
        let args = &mut args;
        let count = take_number(args, "the number of watched keys")?;
        let pairs = take_words(args, count.saturating_mul(2), "the list of watched keys")?;
        let mut watched = Vec::new();
        if count > 0 {
            let keys: Vec<Bytes> = pairs.iter().step_by(2).cloned().collect();
            let watch = find(b"WATCH").expect("WATCH is in the command table");
            let Command::Connection(ConnectionCommand::Watch(keys)) = parse_as(watch, &keys)? else {
                return Err(malformed("the list of watched keys is not valid"));
            };
            for (key, mut version) in keys.into_iter().zip(pairs.chunks(2).map(|pair| &pair[1..])) {
                watched.push((key, take_number(&mut version, "the version of a watched key")?));
            }
        }
        let mut commands = Vec::new();
        while !args.is_empty() && commands.len() <= MULTI_MAX + 1 {
            let what = format!("command {}", commands.len() + 1);
            let count = take_number(args, &format!("the number of words of {what}"))?;
            if count == 0 {
                return Err(malformed(&format!("{what} has no words")));
            }
            commands.push(take_words(args, count, &what)?);
        }
        Ok(Self { watched, commands })
    }

    /// Encodes the transaction as the arguments of EXEC.
    #[must_use]
    pub fn encode(&self) -> Vec<Bytes> {
        let number = |number: u64| Bytes::from(number.to_string());
        let mut args = Vec::from([number(self.watched.len() as u64)]);
        for (key, version) in &self.watched {
            args.extend([key.clone(), number(*version)]);
        }
        for words in &self.commands {
            args.push(number(words.len() as u64));
            args.extend_from_slice(words);
        }
        args
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Bytes> {
        line.split_whitespace().map(|word| Bytes::from(word.to_string())).collect()
    }

    #[test]
    fn a_transaction_is_decoded_as_it_was_encoded() {
        let commands = [words("SET a 1 NX"), words("PUB jobs x")];
        let commands: Vec<&[Bytes]> = commands.iter().map(Vec::as_slice).collect();
        for watched in [Vec::new(), Vec::from([("a".into(), 7), ("b".into(), 0)])] {
            let exec = ExecArgs { watched, commands: commands.clone() };
            assert_eq!(ExecArgs::decode(&exec.encode()), Ok(exec.clone()));
        }
        let args = ExecArgs { watched: Vec::from([("a".into(), 7)]), commands }.encode();
        assert_eq!(args, words("1 a 7 4 SET a 1 NX 3 PUB jobs x"));
        assert_eq!(ExecArgs::decode(&words("0")), Ok(ExecArgs::default()));
    }

    #[test]
    fn malformed_arguments_are_refused_with_the_reason() {
        let long_key = "k".repeat(crate::limits::KEY_MAX + 1);
        for (line, reason) in [
            ("", "the number of watched keys is missing"),
            ("x", "the number of watched keys must be a number, not 'x'"),
            ("-1", "the number of watched keys must be a number, not '-1'"),
            ("1", "the list of watched keys has fewer words"),
            ("1 a", "the list of watched keys has fewer words"),
            ("9223372036854775807 a 1", "the list of watched keys has fewer words"),
            ("1 a b", "the version of a watched key must be a number, not 'b'"),
            (&format!("1 {long_key} 1"), "key"),
            ("0 SET a 1", "the number of words of command 1 must be a number, not 'SET'"),
            ("0 2 GET a 0", "command 2 has no words"),
            ("0 3 GET a", "command 1 has fewer words"),
            ("0 9223372036854775807 GET a", "command 1 has fewer words"),
        ] {
            let failure = ExecArgs::decode(&words(line)).expect_err(line);
            assert!(failure.text.contains(reason), "{line}: {failure}");
        }
        let many = format!("1025 {}", "a 1 ".repeat(1025));
        assert_eq!(ExecArgs::decode(&words(&many)).expect_err("too many keys").code, Code::TooBig);
    }
}
