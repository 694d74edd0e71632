//! Turns bytes into requests. It reads the syntax of each command from the command table, so it
//! covers a new command or option without a change.

use std::sync::LazyLock;

use bytes::Bytes;
use quorate_protocol::command::{Command, Family, Spec, TABLE, parse};
use quorate_protocol::database::Database;
use quorate_protocol::limits::{DURATION_MAX, MANY_MAX, MULTI_MAX, NAME_MAX, REQUEST_MAX, VALUE_MAX};
use quorate_protocol::op::{Commands, MSet, Multi, Op};
use quorate_protocol::reply::Reply;

use super::syntax::{Syntax, is_keyword};

const LENGTHS: [usize; 10] = [0, 512, 513, 4096, 4097, 5120, 20_000, 300_000, 6_000_000, VALUE_MAX];
const NUMBERS: [u64; 14] = [
    1024,
    4096,
    10_000,
    100_000,
    VALUE_MAX as u64 - 1,
    8 * VALUE_MAX as u64 - 1,
    DURATION_MAX / 1000,
    DURATION_MAX,
    u32::MAX as u64,
    1 << 53,
    i64::MAX as u64 / 1000,
    i64::MAX as u64,
    1 << 63,
    u64::MAX,
];
/// All long words are parts of this one. They are numbers too.
static DIGITS: LazyLock<Bytes> = LazyLock::new(|| b"1234567".repeat(VALUE_MAX / 7 + 1).into());

/// The commands that a shard may get, with the syntax of their arguments.
static COMMANDS: LazyLock<Vec<(&Spec, Syntax)>> = LazyLock::new(|| {
    let specs = TABLE.iter().filter(|spec| !matches!(spec.family, Family::Connection | Family::LiveMessages));
    // Only commands with two keys carry a value from one to another, so they come more often.
    let specs =
        specs.flat_map(|spec| std::iter::repeat_n(spec, if spec.keys.1 > spec.keys.0 { 4 } else { 1 }));
    specs.map(|spec| (spec, Syntax::of(spec))).collect()
});

pub(crate) struct Generator<'a> {
    input: &'a [u8],
    /// Most commands are of this family, so that they meet each other's data.
    family: Family,
    last_name: Bytes,
    /// The newest numbers in replies: tokens, versions and the IDs of messages.
    seen: Vec<i64>,
    /// The names of the commands that the parser has accepted.
    pub(crate) accepted: Vec<&'static str>,
}

impl<'a> Generator<'a> {
    pub(crate) fn new(input: &'a [u8]) -> Self {
        let mut this =
            Self { input, family: Family::Keys, last_name: "a".into(), seen: vec![1], accepted: Vec::new() };
        this.family = *this.pick(&[
            Family::Keys,
            Family::Keys,
            Family::Queues,
            Family::Queues,
            Family::Locks,
            Family::Hashes,
        ]);
        this
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.input.is_empty()
    }

    pub(crate) fn below(&mut self, count: usize) -> usize {
        self.input.split_off_first().map_or(0, |byte| usize::from(*byte) % count)
    }

    /// After the end of the input, the result is false.
    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    pub(crate) fn pick<'b, T>(&mut self, items: &'b [T]) -> &'b T {
        &items[self.below(items.len())]
    }

    pub(crate) fn observe(&mut self, reply: &Reply) {
        match reply {
            Reply::Int(number @ 2..) => self.seen.push(*number),
            Reply::Array(replies) => replies.iter().take(2).for_each(|reply| self.observe(reply)),
            _ => {}
        }
    }

    /// Returns `None` if several attempts have given no valid command.
    pub(crate) fn command(&mut self, is_wanted: impl Fn(&Op) -> bool) -> Option<Op> {
        (0..12).find_map(|_| {
            let family = (!self.one_in(5)).then_some(self.family);
            // Hashes also meet the commands for strings and for any key.
            let family =
                if family == Some(Family::Hashes) && self.one_in(3) { Some(Family::Keys) } else { family };
            let commands =
                Vec::from_iter(COMMANDS.iter().filter(|row| family.is_none_or(|f| f == row.0.family)));
            let (spec, syntax) = *self.pick(&commands);
            let mut words = vec![Bytes::from(spec.name)];
            self.expand(syntax, &mut words);
            let is_short = words.iter().map(Bytes::len).sum::<usize>() <= REQUEST_MAX;
            let Command::Op(mut op) = is_short.then(|| parse(&words))?.ok()? else { return None };
            op.qualify(Database::new(self.one_in(8))?).ok()?;
            is_wanted(&op).then(|| self.accepted.push(spec.name)).map(|()| op)
        })
    }

    /// Creates a long value, if the run is about keys. Few commands would do so by chance.
    pub(crate) fn long_value(&mut self) -> Option<Op> {
        let value = DIGITS.slice(..*self.pick(&LENGTHS[6..]));
        (self.family == Family::Keys)
            .then(|| Op::MSet(MSet { pairs: vec![(self.name(), value)], absent: false }))
    }

    /// A few commands, repeated up to the limits that a connection checks.
    pub(crate) fn transaction(&mut self) -> Op {
        let mut commands = Vec::new();
        for left in (0..=self.below(4)).rev() {
            let shows_result = left == 0 && self.one_in(2);
            let op = self.command(|op| op.may_be_queued() && (!shows_result || op.may_have_large_reply()));
            commands
                .extend(op.iter().cycle().take(if shows_result || self.one_in(4) { 3 } else { 1 }).cloned());
        }
        let count = if self.one_in(12) { *self.pick(&[40, 40, MULTI_MAX]) } else { commands.len() };
        let (mut keys, mut bytes) = (0, 0);
        let fits = |op: &&Op| {
            (keys, bytes) = (keys + op.keys().len().max(1), bytes + op.weight());
            keys <= MULTI_MAX && bytes <= REQUEST_MAX
        };
        let commands = Commands(commands.iter().cycle().take(count).take_while(fits).cloned().collect());
        let watched = Vec::from_iter(self.one_in(16).then(|| (self.name(), 0)));
        Op::Multi(Multi { watched, commands }.into())
    }

    fn expand(&mut self, syntax: &Syntax, words: &mut Vec<Bytes>) {
        match syntax {
            Syntax::Word(word) => words.push(self.word(word)),
            Syntax::Optional(inner) if self.one_in(3) => self.expand(inner, words),
            Syntax::Optional(_) => {}
            Syntax::OneOf(alternatives) => {
                let mut first = words.len();
                let parts = if let [only] = &alternatives[..] { only } else { self.pick(alternatives) };
                for part in parts {
                    match part {
                        Syntax::Word(word) if word == "..." => self.repeat(first, words),
                        Syntax::Word(word) if is_keyword(word) => {
                            self.expand(part, words);
                            first = words.len();
                        }
                        _ => self.expand(part, words),
                    }
                }
            }
        }
    }

    /// Repeats the words from `first` on, either as they are or with other names.
    fn repeat(&mut self, first: usize, words: &mut Vec<Bytes>) {
        let (group, is_numbered) = (words[first..].to_vec(), self.one_in(2));
        for number in 0..*self.pick(&[0, 1, 2, 14, 500, MANY_MAX - 2]) {
            words.extend(is_numbered.then(|| number.to_string().into()));
            words.extend_from_slice(&group[usize::from(is_numbered)..]);
        }
    }

    fn word(&mut self, placeholder: &str) -> Bytes {
        match placeholder {
            _ if is_keyword(placeholder) || placeholder.contains('|') => {
                (*self.pick(&Vec::from_iter(placeholder.split('|')))).to_owned().into()
            }
            _ if self.one_in(64) => self.value(),
            "new-key" | "field" => self.any_name(),
            "key" | "name" | "topic" | "dlq" | "lock" | "group" | "g" | "text" => self.name(),
            "value" | "message" | "script" | "increment" => self.value(),
            "pattern" => (*self.pick(&["*", "a*", "*1*1*x", "[", "\\"])).into(),
            "rule" => (*self.pick(&["on", "~*", "+@all", "-get", "reset", ">0123456789abcdef"])).into(),
            "period" => [self.number(), (*self.pick(&["ms", "s", "d"])).into()].concat().into(),
            "host:peerport" => "node.invalid:7412".into(),
            "sha1" => DIGITS.slice(..40),
            "id" | "token" | "owner" | "version" if !self.one_in(4) => self.seen_number(),
            "id@attempt" => [self.seen_number(), (*self.pick(&["@1", "@1", "@2"])).into()].concat().into(),
            _ => self.number(),
        }
    }

    fn name(&mut self) -> Bytes {
        if self.one_in(3) { self.any_name() } else { self.last_name.clone() }
    }

    fn any_name(&mut self) -> Bytes {
        let names = ["a".into(), "a".into(), "b".into(), "a.dlq".into(), DIGITS.slice(..NAME_MAX - 4)];
        self.last_name = self.pick(&names).clone();
        self.last_name.clone()
    }

    fn value(&mut self) -> Bytes {
        match self.below(3) {
            0 => (*self.pick(&["v", "7", "0.5", "1e30", "1e4000", "-1e-4000", "0x1p99"])).into(),
            1 => self.number(),
            _ => DIGITS.slice(..*self.pick(&LENGTHS)),
        }
    }

    fn seen_number(&mut self) -> Bytes {
        let age = self.below(self.seen.len().min(3));
        self.seen[self.seen.len() - 1 - age].to_string().into()
    }

    fn number(&mut self) -> Bytes {
        match self.below(8) {
            0..4 => (*self.pick(&["1", "1", "0", "2", "9", "-1"])).into(),
            4 => self.seen_number(),
            _ => format!("{}{}", self.pick(&["", "", "", "-"]), self.pick(&NUMBERS)).into(),
        }
    }
}
