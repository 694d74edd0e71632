//! One step of an operation: a request and the reply that it must get, as in
//! `GET key:<name> -> 100 bytes`. Commands that are joined by ` ; ` form a transaction.
//!
//! | word | meaning |
//! |---|---|
//! | `prefix<name>` | one of the group's names; the same in all steps of an operation |
//! | `prefix<new>` | a name that no other operation uses |
//! | `<100>` | 100 random letters |
//! | `<order>` | 9 kB of JSON |
//! | `<limiter>` | the SHA-1 of the script with this name |
//! | `<reply0>` | the first value in the reply to the previous step |
//! | `100x` | repeats the words behind it 100 times, with different names |
//!
//! The reply is `OK`, `nil`, a number, `N bytes` or `N items`; or more loosely `number`,
//! `positive`, `text` or `items`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::command::{ExecArgs, find};
use quorate_protocol::reply::Reply;
use rand::distr::Alphanumeric;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::connection::Connection;
use crate::encoding::{Protocol, Verb};

/// The SHA-1 of each script, by its name.
pub(super) type Scripts = BTreeMap<String, Bytes>;

/// What distinguishes an operation from the others of its row.
#[derive(Debug)]
pub(super) struct Operation {
    /// The number of its name, and the number of all names.
    pub(super) name: u64,
    pub(super) names: u64,
    pub(super) new_name: u64,
    pub(super) last_reply: Reply,
}

#[derive(Debug, Clone)]
enum Word {
    Fixed(Bytes),
    /// A prefix, and the distance from the name of the operation.
    Name(String, u64),
    New(String),
    Reply(usize),
}

#[derive(Debug)]
pub(super) struct Step {
    text: String,
    commands: Vec<(Verb, Vec<Word>)>,
    expected: String,
}

/// Returns a name of 12 characters. The names of successive numbers are in no order.
pub(super) fn name(prefix: &str, number: u64) -> String {
    format!("{prefix}{:012x}", number.wrapping_mul(0x9e37_79b9_7f4b) % (1 << 48))
}

fn order() -> Bytes {
    let line = |at: u32| {
        let (sku, price) = (name("sku-", at.into()), f64::from(at * 37) / 100.0);
        json!({ "sku": sku, "count": at, "price": price, "gift": at.is_multiple_of(3), "tags": ["red", "large"] })
    };
    json!({ "id": 4711, "lines": (0..100).map(line).collect::<Vec<_>>() }).to_string().into()
}

impl Word {
    fn parse(word: &str, repetition: u64, scripts: &Scripts) -> Result<Self, String> {
        let Some((prefix, inner)) = word.strip_suffix('>').and_then(|word| word.split_once('<')) else {
            return Ok(Self::Fixed(word.to_owned().into()));
        };
        let letters = SmallRng::seed_from_u64(repetition).sample_iter(Alphanumeric);
        Ok(match (inner, inner.trim_start_matches("reply").parse()) {
            ("name", _) => Self::Name(prefix.to_owned(), repetition),
            ("new", _) => Self::New(prefix.to_owned()),
            ("order", _) => Self::Fixed(order()),
            (_, Ok(position)) if inner.starts_with("reply") => Self::Reply(position),
            (_, Ok(length)) => Self::Fixed(letters.take(length).collect()),
            _ => Self::Fixed(scripts.get(inner).ok_or_else(|| format!("there is no script {word}"))?.clone()),
        })
    }

    fn bytes(&self, operation: &Operation) -> Bytes {
        match self {
            Self::Fixed(bytes) => bytes.clone(),
            Self::Name(prefix, distance) => {
                name(prefix, (operation.name + distance) % operation.names).into()
            }
            Self::New(prefix) => name(prefix, operation.new_name).into(),
            Self::Reply(position) => match values(&operation.last_reply).nth(*position) {
                Some(Reply::Bulk(bytes)) => bytes.clone(),
                Some(Reply::Int(number)) => number.to_string().into(),
                _ => Bytes::new(),
            },
        }
    }
}

/// Returns the single values in a reply, at any depth.
fn values(reply: &Reply) -> Box<dyn Iterator<Item = &Reply> + '_> {
    match reply {
        Reply::Array(items) => Box::new(items.iter().flat_map(values)),
        Reply::Map(pairs) => {
            Box::new(pairs.iter().flat_map(|(name, value)| values(name).chain(values(value))))
        }
        value => Box::new(std::iter::once(value)),
    }
}

fn parse_command(text: &str, scripts: &Scripts) -> Result<(Verb, Vec<Word>), String> {
    let (name, rest) = text.split_once(' ').unwrap_or((text, ""));
    // A command that only Valkey has needs no number. The few names live until the program ends.
    let verb = find(name.as_bytes())
        .map_or_else(|| Verb(name.to_owned().leak(), 0), |spec| Verb(spec.name, spec.number));
    let rest: Vec<&str> = rest.split_whitespace().collect();
    let repeat =
        rest.iter().enumerate().find_map(|(at, word)| Some((at, word.strip_suffix('x')?.parse().ok()?)));
    let (once, repeated, times) =
        repeat.map_or((&rest[..], &[][..], 0), |(at, times)| (&rest[..at], &rest[at + 1..], times));
    let repeated = (0..times).flat_map(|repetition| repeated.iter().map(move |word| (word, repetition)));
    let words = once.iter().map(|word| (word, 0)).chain(repeated);
    Ok((
        verb,
        words.map(|(word, repetition)| Word::parse(word, repetition, scripts)).collect::<Result<_, _>>()?,
    ))
}

impl Step {
    pub(super) fn parse(text: &str, scripts: &Scripts) -> Result<Self, String> {
        let (request, expected) = text.rsplit_once(" -> ").ok_or_else(|| format!("'{text}' has no reply"))?;
        let commands =
            request.split(" ; ").map(|text| parse_command(text, scripts)).collect::<Result<_, _>>()?;
        Ok(Self { text: text.to_owned(), commands, expected: expected.to_owned() })
    }

    /// Adds the step to the buffer of a connection, and returns the number of its requests. The
    /// last of them gets the reply of the step.
    pub(super) fn push(
        &self,
        operation: &Operation,
        protocol: Protocol,
        connection: &mut Connection,
    ) -> usize {
        const EXEC: Verb = Verb("EXEC", 85);
        let args = |words: &[Word]| words.iter().map(|word| word.bytes(operation)).collect::<Vec<_>>();
        if let [(verb, words)] = &self.commands[..] {
            connection.push(*verb, &args(words));
            return 1;
        }
        if protocol == Protocol::Resp {
            connection.push(Verb("MULTI", 0), &[]);
            self.commands.iter().for_each(|(verb, words)| connection.push(*verb, &args(words)));
            connection.push(EXEC, &[]);
            return self.commands.len() + 2;
        }
        let commands: Vec<_> =
            self.commands.iter().map(|(verb, words)| [vec![verb.0.into()], args(words)].concat()).collect();
        let commands = commands.iter().map(Vec::as_slice).collect();
        connection.push(EXEC, &ExecArgs { watched: Vec::new(), commands }.encode());
        1
    }

    /// Returns an error unless this is the reply that the step must get.
    pub(super) fn check(&self, reply: &Reply) -> Result<(), String> {
        if let Some(failure) = values(reply).find_map(Reply::failure) {
            return Err(format!("'{}' has failed: {failure}", self.text));
        }
        let (exact, kinds): (String, &[&str]) = match reply {
            Reply::Status(word) => ((*word).to_owned(), &[]),
            Reply::Int(number @ 1..) => (number.to_string(), &["number", "positive"]),
            Reply::Int(number) => (number.to_string(), &["number"]),
            Reply::Bulk(bytes) => (format!("{} bytes", bytes.len()), &["text"]),
            Reply::Array(items) if !items.is_empty() => (format!("{} items", items.len()), &["items"]),
            Reply::Map(pairs) if !pairs.is_empty() => (format!("{} items", 2 * pairs.len()), &["items"]),
            _ => ("nil".to_owned(), &[]),
        };
        let is_expected = exact == self.expected || kinds.contains(&self.expected.as_str());
        if is_expected { Ok(()) } else { Err(format!("'{}' has returned {exact}", self.text)) }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::reply::Code;

    use super::*;

    #[test]
    fn only_the_expected_reply_passes() {
        let step = Step::parse("INCR a ; INCR b -> 2 items", &Scripts::new()).unwrap();
        assert!(step.check(&Reply::Array(vec![Reply::Int(1), Reply::Int(1)])).is_ok());
        let failed = Reply::error(Code::Err, "no number");
        for wrong in
            [Reply::Nil, Reply::Array(vec![Reply::Int(1)]), Reply::Array(vec![Reply::Int(1), failed])]
        {
            assert!(step.check(&wrong).is_err(), "{wrong:?}");
        }
    }
}
