//! Reads the arguments of a command: names, values, numbers, durations and options.
//!
//! An option is a word such as `TTL`, in most cases followed by a value. Options may come in any
//! order, each at most once. A repeated or unknown option causes an error that says
//! what to send.

use bytes::Bytes;

use super::times::{LIKE_SECONDS, UNCLEAR_MS, duration_ms, is_in_smaller_unit, not_unix_ms};
use crate::database::Database;
use crate::limits::{
    ADDRESS_MAX, DELAY_MAX, DURATION_MAX, KEY_MAX, KEYS_PER_COMMAND_MAX, MANY_MAX, NAME_MAX, VALUE_MAX,
};
use crate::op::DEAD_LETTERS;
use crate::op::{DEFAULT_GROUP, Receipt};
use crate::reply::{Code, Failure};

/// Words that people write behind a time.
const TIME_UNITS: [&str; 9] = ["ms", "s", "sec", "seconds", "m", "min", "minutes", "h", "hours"];

/// The maximum number of names in COMMAND DOCS and COMMAND INFO, and of patterns in CONFIG GET.
pub(super) const LOOKUPS_MAX: usize = 10_000;
/// The maximum number of arguments of INFO, CONFIG SET and CLIENT TRACKING, which may repeat them.
pub(super) const REPEATED_ARGS_MAX: usize = 100_000;

/// The arguments of one command, read from left to right.
pub struct Words<'a> {
    /// The name and the syntax of the command, for errors.
    pub(super) name: &'static str,
    pub(super) syntax: &'static str,
    pub(super) rest: &'a [Bytes],
    /// True if a person may have typed the command. See `check_typed`.
    pub(super) is_typed: bool,
}

impl<'a> Words<'a> {
    /// Returns an error if there are more arguments than the command accepts.
    pub(super) fn end(&self) -> Result<(), Failure> {
        match self.rest.first() {
            None => Ok(()),
            Some(word) => Err(self.syntax(&format!("unexpected argument '{}'", shown(word)))),
        }
    }

    pub(super) fn syntax(&self, what: &str) -> Failure {
        failure(Code::Err, format!("syntax error: {what}; usage: {}", self.syntax))
    }

    #[inline]
    pub(super) fn next(&mut self) -> Result<Bytes, Failure> {
        self.borrow_next().cloned()
    }

    #[inline]
    fn borrow_next(&mut self) -> Result<&'a Bytes, Failure> {
        let Some((first, rest)) = self.rest.split_first() else {
            return Err(self.syntax("an argument is missing"));
        };
        self.rest = rest;
        Ok(first)
    }

    pub(super) fn take_rest(&mut self) -> Vec<Bytes> {
        core::mem::take(&mut self.rest).to_vec()
    }

    /// Reads the name of a lock, topic or owner. `what` says which of these the name is, for
    /// the text of an error.
    pub(super) fn name(&mut self, what: &str) -> Result<Bytes, Failure> {
        let name = self.next()?;
        check_name(&name, what, NAME_MAX)?;
        Ok(name)
    }

    /// Reads the name of a topic. The name must be short enough for the suffix `.dlq`, because the
    /// topic for its dead letters has the same name with this suffix.
    pub(super) fn topic(&mut self) -> Result<Bytes, Failure> {
        let name = self.name("topic")?;
        let max = NAME_MAX - DEAD_LETTERS.len();
        if name.len() > max && !name.ends_with(DEAD_LETTERS) {
            let text = format!("topic of {} bytes exceeds the limit of {max}", name.len());
            return Err(failure(Code::TooBig, text));
        }
        Ok(name)
    }

    pub(super) fn key(&mut self) -> Result<Bytes, Failure> {
        let key = self.next()?;
        check_key(&key)?;
        Ok(key)
    }

    /// Reads the destination of RENAME or COPY.
    pub(super) fn new_key(&mut self) -> Result<Bytes, Failure> {
        let key = self.next()?;
        check_name(&key, "new key", KEY_MAX)?;
        Ok(key)
    }

    /// Reads the names of keys, up to the end of the request.
    pub(super) fn keys(&mut self) -> Result<Vec<Bytes>, Failure> {
        self.keys_up_to(KEYS_PER_COMMAND_MAX)
    }

    /// Reads names up to the end of the request. `what` says what they are, for the text of an
    /// error.
    pub(super) fn names(&mut self, what: &str) -> Result<Vec<Bytes>, Failure> {
        let names = self.take_up_to(MANY_MAX, what)?;
        names.iter().try_for_each(|name| check_name(name, what, NAME_MAX))?;
        Ok(names)
    }

    /// Returns an error if more than `max` arguments are left.
    pub(super) fn limit_rest(&self, max: usize, what: &str) -> Result<(), Failure> {
        if self.rest.len() > max {
            let text = format!(
                "{} {what}s in one command exceed the limit of {max}; send several commands",
                self.rest.len()
            );
            return Err(failure(Code::TooBig, text));
        }
        Ok(())
    }

    pub(super) fn take_up_to(&mut self, max: usize, what: &str) -> Result<Vec<Bytes>, Failure> {
        self.limit_rest(max, what).map(|()| self.take_rest())
    }

    pub(super) fn keys_up_to(&mut self, max: usize) -> Result<Vec<Bytes>, Failure> {
        let keys = self.take_up_to(max, "key")?;
        keys.iter().try_for_each(check_key)?;
        Ok(keys)
    }

    pub(super) fn value(&mut self, what: &str) -> Result<Bytes, Failure> {
        let value = self.next()?;
        if value.len() > VALUE_MAX {
            let text = format!("{what} of {} bytes exceeds the limit of {VALUE_MAX}", value.len());
            return Err(failure(Code::TooBig, text));
        }
        Ok(value)
    }

    /// Reads a network address, `host:port`. `what` describes the address for the text of an error.
    pub(super) fn address(&mut self, what: &str) -> Result<String, Failure> {
        let word = self.next()?;
        let parts = core::str::from_utf8(&word).ok().and_then(|text| text.rsplit_once(':'));
        // A URL or a list would be stored, although no node can connect to it.
        let is_in_host = |byte: u8| byte.is_ascii_graphic() && !b"/@,;".contains(&byte);
        let fits = parts.is_some_and(|(host, port)| {
            let host_fits = !host.is_empty() && host.bytes().all(is_in_host);
            host_fits && word.len() <= ADDRESS_MAX && port.parse::<u16>().is_ok_and(|port| port > 0)
        });
        let Some((host, port)) = parts.filter(|_| fits) else {
            let text = format!(
                "the {what} must be host:port, as in 10.0.0.4:7412, not {}; use the address that other nodes can reach",
                shown(&word)
            );
            return Err(failure(Code::Err, text));
        };
        Ok(format!("{host}:{port}"))
    }

    pub(super) fn integer(&mut self) -> Result<i64, Failure> {
        let word = self.borrow_next()?;
        integer(word).ok_or_else(|| failure(Code::Err, "value is not an integer or out of range"))
    }

    /// Reads a number and returns an error if it is not from `low` to `high`. `what` names the
    /// number in the text of the error.
    pub(super) fn number(&mut self, what: &str, low: u64, high: u64) -> Result<u64, Failure> {
        let word = self.borrow_next()?;
        let number = integer(word).and_then(|number| u64::try_from(number).ok());
        number.filter(|number| (low..=high).contains(number)).ok_or_else(|| {
            let text = format!("{what} must be a number from {low} to {high}, not {}", shown(word));
            failure(Code::Err, text)
        })
    }

    /// Returns the number of pairs up to the end of the request.
    pub(super) fn count_pairs(&self) -> Result<usize, Failure> {
        if !self.rest.len().is_multiple_of(2) {
            return Err(self.wrong_count());
        }
        Ok(self.rest.len() / 2)
    }

    pub(super) fn wrong_count(&self) -> Failure {
        let name = self.name.to_ascii_lowercase();
        failure(Code::Err, format!("wrong number of arguments for '{name}' command; usage: {}", self.syntax))
    }

    pub(super) fn database(&mut self) -> Result<Database, Failure> {
        Database::new(self.integer()?).ok_or_else(no_such_database)
    }

    pub(super) fn token(&mut self) -> Result<u64, Failure> {
        self.number("TOKEN", 1, i64::MAX as u64)
    }

    /// Reads a duration, and returns its milliseconds. They must be at least `low`.
    pub(super) fn millis(&mut self, what: &str, low: u64) -> Result<u64, Failure> {
        self.millis_up_to(what, low, DURATION_MAX)
    }

    /// Like `millis`, for a time of queues during which no client waits.
    pub(super) fn long_millis(&mut self, what: &str, low: u64) -> Result<u64, Failure> {
        self.millis_up_to(what, low, DELAY_MAX)
    }

    /// Like `long_millis`, but a number without a unit is an error.
    pub(super) fn millis_with_unit(&mut self, name: &str, min: u64) -> Result<u64, Failure> {
        if let Some(word) = self.rest.first().filter(|word| integer(word).is_some_and(|number| number > 0)) {
            return Err(needs_unit(name, word));
        }
        self.long_millis(name, min)
    }

    fn millis_up_to(&mut self, what: &str, low: u64, high: u64) -> Result<u64, Failure> {
        let word = self.borrow_next()?;
        // `TTL 30 s` gets the error about its last word.
        let has_unit_apart = self.rest.first().is_some_and(is_time_unit);
        if self.is_typed && !has_unit_apart && integer(word).is_some_and(|ms| UNCLEAR_MS.contains(&ms)) {
            return Err(needs_unit(what, word));
        }
        duration_ms(word).filter(|ms| (low..=high).contains(ms)).ok_or_else(|| {
            let text = format!(
                "{what} must be a number from {low} to {high}, not {}; the unit is milliseconds, unless you \
                 write one as in 500ms, 30s, 5m, 2h or 7d",
                shown(word)
            );
            failure(Code::Err, text)
        })
    }

    /// Reads a Unix time in milliseconds, and refuses one that looks like seconds.
    pub(super) fn unix_ms(&mut self, what: &str, low: u64) -> Result<u64, Failure> {
        let ms = self.number(what, low, i64::MAX.cast_unsigned());
        let ms = ms.map_err(|error| with_advice(error, "the unit is milliseconds since 1970"))?;
        if LIKE_SECONDS.contains(&ms) { Err(not_unix_ms(what, ms)) } else { Ok(ms) }
    }

    /// Like `unix_ms`, for the time at which something is due. A person who types a small number
    /// means a delay or a time of day.
    pub(super) fn due_ms(&mut self, what: &str) -> Result<u64, Failure> {
        let ms = self.unix_ms(what, 1)?;
        let is_doubtful = is_in_smaller_unit(ms) || (self.is_typed && ms < *LIKE_SECONDS.start());
        if is_doubtful { Err(not_unix_ms(what, ms)) } else { Ok(ms) }
    }

    pub(super) fn count(&mut self, what: &str, high: u32) -> Result<u32, Failure> {
        let number = self.number(what, 1, u64::from(high))?;
        Ok(u32::try_from(number).expect("the number is at most `high`"))
    }

    /// Reads the name of the next option and returns it in upper case. Returns `None` if there are
    /// no more arguments.
    ///
    /// `seen` has one bit for each option in `known`, which is set when the option is read. If the
    /// bit of the next option is already set, the function returns an error, because no option may
    /// appear twice.
    pub(super) fn option(
        &mut self,
        known: &'static [&'static str],
        seen: &mut u32,
    ) -> Result<Option<&'static str>, Failure> {
        let Some(word) = self.rest.first() else { return Ok(None) };
        let Some(at) = known.iter().position(|name| word.eq_ignore_ascii_case(name.as_bytes())) else {
            let advice = match self.name {
                _ if is_time_unit(word) && *seen != 0 => "; write a time and its unit as one word, as in 30s",
                "PUB" if *seen == 0 => "; quote the message if it has spaces",
                "SET" if *seen == 0 => "; quote the value if it has spaces",
                _ => "",
            };
            return Err(self.syntax(&format!("unknown option '{}'{advice}", shown(word))));
        };
        self.rest = &self.rest[1..];
        if *seen & (1 << at) != 0 {
            return Err(self.syntax(&format!("option {} is repeated", known[at])));
        }
        *seen |= 1 << at;
        Ok(Some(known[at]))
    }
}

fn is_time_unit(word: &Bytes) -> bool {
    TIME_UNITS.iter().any(|unit| word.eq_ignore_ascii_case(unit.as_bytes()))
}

fn needs_unit(what: &str, number: &Bytes) -> Failure {
    let number = shown(number);
    let text = format!(
        "syntax error: {what} needs a unit: write {number}s for seconds, or {number}ms for milliseconds"
    );
    failure(Code::Err, text)
}

/// The error for a number that is not that of a database.
#[must_use]
pub fn no_such_database() -> Failure {
    failure(Code::Err, "DB index is out of range; use a database from 0 to 15")
}

pub(super) fn check_key(key: &Bytes) -> Result<(), Failure> {
    check_name(key, "key", KEY_MAX)
}

pub(super) fn check_name(name: &Bytes, what: &str, max: usize) -> Result<(), Failure> {
    if name.is_empty() {
        return Err(failure(Code::Err, format!("the {what} is empty; send at least one byte")));
    }
    if name.len() > max {
        let text = format!("{what} of {} bytes exceeds the limit of {max}", name.len());
        return Err(failure(Code::TooBig, text));
    }
    Ok(())
}

/// Returns the first 64 bytes of an argument with special characters escaped, for use in an error.
pub(super) fn shown(word: &Bytes) -> String {
    word[..word.len().min(64)].escape_ascii().to_string()
}

/// Parses an integer. As in Redis, it must not start with `+`.
pub(super) fn integer(word: &[u8]) -> Option<i64> {
    // So few digits cannot overflow.
    if (1..=18).contains(&word.len()) && word.iter().all(u8::is_ascii_digit) {
        return Some(
            word.iter().fold(0, |number: i64, digit| number.wrapping_mul(10) + i64::from(digit & 15)),
        );
    }
    core::str::from_utf8(word).ok()?.parse().ok().filter(|_| !word.starts_with(b"+"))
}

pub(super) fn failure(code: Code, text: impl Into<String>) -> Failure {
    Failure { code, text: text.into() }
}

/// Appends advice to an error, whose start clients may compare with the text of Redis.
pub(super) fn with_advice(error: Failure, advice: &str) -> Failure {
    failure(error.code, format!("{}; {advice}", error.text))
}

/// Reads a subcommand and returns it in upper case.
pub(super) fn subcommand(words: &mut Words<'_>) -> Result<String, Failure> {
    Ok(shown(&words.next()?).to_ascii_uppercase())
}

pub(super) fn unknown_subcommand<T>(words: &mut Words<'_>, name: &str) -> Result<T, Failure> {
    words.rest = &[];
    let verb = words.name;
    Err(failure(Code::Err, format!("unknown subcommand '{name}'. Try HELP {verb}.")))
}

/// Parses an argument of ACK or NACK: a message id, or `id@attempt` for one delivery of the
/// message.
pub(super) fn receipt(word: &Bytes) -> Result<Receipt, Failure> {
    let (id, attempt) = match word.iter().position(|&byte| byte == b'@') {
        Some(at) => (&word[..at], Some(&word[at + 1..])),
        None => (&word[..], None),
    };
    let number = |digits: &[u8]| integer(digits).and_then(|n| u64::try_from(n).ok());
    let attempt = attempt.map(|digits| number(digits).and_then(|n| u32::try_from(n).ok()));
    match (number(id), attempt) {
        (Some(id), None) => Ok(Receipt { id, attempt: None }),
        (Some(id), Some(Some(attempt))) => Ok(Receipt { id, attempt: Some(attempt) }),
        _ => {
            let text = format!(
                "'{}' is not a message id; send the id that FETCH returned, as id or id@attempt",
                shown(word)
            );
            Err(failure(Code::Err, text))
        }
    }
}

pub(super) fn job_id(word: &Bytes) -> Result<u64, Failure> {
    integer(word).and_then(|id| u64::try_from(id).ok()).ok_or_else(|| {
        failure(
            Code::Err,
            format!("'{}' is not a message id; send the number that PUB returned", shown(word)),
        )
    })
}

/// Reads the name of a consumer group. Returns `None` for the default group, so that a command that
/// names this group is equal to a command without GROUP.
pub(super) fn group(words: &mut Words<'_>) -> Result<Option<Bytes>, Failure> {
    Ok(Some(words.name("group")?).filter(|group| group != DEFAULT_GROUP))
}
