//! Reads keys from the source: first their types, then their sizes, then the values that fit.
//!
//! Invariant: one command reads a whole value, so a hash is never a mix of two states.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::{KEY_MAX, REQUEST_MAX, VALUE_MAX};

use super::key::{DEADLINE_TOLERANCE_MS, Key, Outcomes, Reason, Value, WORD_BYTES, now};
use super::library_keys::is_library_key;
use super::pipeline::Answer;
use super::source::{Source, refusal, texts};
use crate::cells;
use crate::error::CliError;

/// Each shows whether fields have deadlines. The source may have renamed some of them.
const FIELD_DEADLINE_COMMANDS: &[&str] = &["HPTTL", "HTTL", "HPEXPIRETIME", "HEXPIRETIME"];
/// The source needs memory for each argument of a command.
const FIELDS_PER_COMMAND_MAX: usize = 128;
/// A hash with more fields exceeds a transaction, however short they are.
const TRANSACTION_FIELDS_MAX: usize = REQUEST_MAX / WORD_BYTES;

/// A key whose value is not read yet.
#[derive(Debug)]
pub(super) struct Listed {
    name: Bytes,
    is_hash: bool,
    fields: usize,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) source: Source,
    pub(super) outcomes: Outcomes,
    /// The keys that have changed between two steps, and must be read again.
    pub(super) changed: Vec<Bytes>,
    has_memory_usage: bool,
    /// Those that the source has not refused yet.
    field_deadline_commands: &'static [&'static str],
}

fn size(number: i64) -> usize {
    u32::try_from(number).unwrap_or(u32::MAX) as usize
}

/// Compares two replies to PTTL, whose commands were sent with a `pause` between them.
fn is_same_deadline(before: &Answer, after: i64, pause: Duration) -> bool {
    let &Answer::Int(before) = before else { return false };
    let expected = before.saturating_sub(pause.as_millis().try_into().unwrap_or(i64::MAX));
    before == after || (before.min(after) > 0 && expected.abs_diff(after) <= DEADLINE_TOLERANCE_MS)
}

/// A key that is larger than `batch_bytes` is alone in its group.
fn groups(keys: Vec<Listed>, batch_bytes: usize) -> Vec<Vec<Listed>> {
    let (mut groups, mut room) = (Vec::<Vec<Listed>>::new(), 0);
    for key in keys {
        let bytes = key.name.len() + key.bytes + 2 * WORD_BYTES * (1 + key.fields);
        match groups.last_mut() {
            Some(group) if bytes <= room => group.push(key),
            _ => {
                groups.push(vec![key]);
                room = batch_bytes;
            }
        }
        room = room.saturating_sub(bytes);
    }
    groups
}

impl Reader {
    pub(super) fn new(source: Source) -> Self {
        let (outcomes, changed) = Default::default();
        Self {
            source,
            outcomes,
            changed,
            has_memory_usage: true,
            field_deadline_commands: FIELD_DEADLINE_COMMANDS,
        }
    }

    pub(super) fn skip(&mut self, name: Bytes, reason: Reason) {
        self.outcomes.skipped.push((name, reason));
    }

    /// Handles an answer other than the expected one. Fails unless it concerns this key alone.
    fn set_aside(&mut self, name: Bytes, command: &str, answer: Answer) -> Result<(), CliError> {
        let code = if let Answer::Error(error) = &answer { error.split(' ').next() } else { None };
        match (code, &answer) {
            (Some("WRONGTYPE"), _) | (_, Answer::Dropped) => self.changed.push(name),
            (Some("NOPERM" | "MOVED" | "ASK"), Answer::Error(error)) => {
                self.skip(name, Reason::Unreadable(error.clone()))
            }
            _ => return Err(refusal(command, &answer)),
        }
        Ok(())
    }

    /// Returns the keys that the cluster can hold, in groups for `read`.
    pub(super) async fn measure(&mut self, names: Vec<Bytes>) -> Result<Vec<Vec<Listed>>, CliError> {
        let keys = self.read_types(names).await?;
        let command = |key: &Listed| if key.is_hash { "HLEN" } else { "STRLEN" };
        keys.iter().for_each(|key| self.source.push(&[command(key).as_bytes(), &key.name]));
        let (mut measured, mut hashes) = (Vec::new(), Vec::new());
        for (key, answer) in keys.into_iter().zip(self.source.exchange().await?) {
            match answer {
                Answer::Int(bytes) if !key.is_hash => measured.push(Listed { bytes: size(bytes), ..key }),
                Answer::Int(fields) if size(fields) > TRANSACTION_FIELDS_MAX => {
                    self.skip(key.name, Reason::TooLargeWithFields)
                }
                Answer::Int(fields) => hashes.push(Listed { fields: size(fields), ..key }),
                other => self.set_aside(key.name.clone(), command(&key), other)?,
            }
        }
        for group in groups(hashes, self.source.info.batch_bytes()) {
            let unknown = self.estimate_hashes(group, &mut measured).await?;
            self.measure_fields(unknown, &mut measured).await?;
        }
        for key in measured.extract_if(.., |key| key.bytes > VALUE_MAX) {
            self.skip(key.name, Reason::TooLarge);
        }
        Ok(groups(measured, self.source.info.batch_bytes()))
    }

    async fn read_types(&mut self, mut names: Vec<Bytes>) -> Result<Vec<Listed>, CliError> {
        for name in names.extract_if(.., |name| name.is_empty() || name.len() > KEY_MAX) {
            self.skip(name, Reason::Name);
        }
        names.iter().for_each(|name| self.source.push(&[b"TYPE", name]));
        let mut keys = Vec::new();
        for (name, answer) in names.into_iter().zip(self.source.exchange().await?) {
            match answer {
                Answer::Text(kind) => match &kind[..] {
                    b"string" | b"hash" => {
                        keys.push(Listed { name, is_hash: kind == "hash", fields: 0, bytes: 0 })
                    }
                    b"none" => self.outcomes.gone += 1,
                    _ => self.skip(name, Reason::Type(cells::start(&kind, 40))),
                },
                other => self.set_aside(name, "TYPE", other)?,
            }
        }
        Ok(keys)
    }

    /// Takes the memory of a hash for its size. Returns the hashes that may be too large.
    async fn estimate_hashes(
        &mut self,
        hashes: Vec<Listed>,
        measured: &mut Vec<Listed>,
    ) -> Result<Vec<Listed>, CliError> {
        if !self.has_memory_usage {
            return Ok(hashes);
        }
        hashes.iter().for_each(|key| self.source.push(&[b"MEMORY", b"USAGE", &key.name, b"SAMPLES", b"0"]));
        let mut unknown = Vec::new();
        for (key, answer) in hashes.into_iter().zip(self.source.exchange().await?) {
            self.has_memory_usage &= !matches!(answer, Answer::Error(_));
            match answer {
                Answer::Int(bytes) if size(bytes) <= VALUE_MAX => {
                    measured.push(Listed { bytes: size(bytes), ..key })
                }
                _ => unknown.push(key),
            }
        }
        Ok(unknown)
    }

    async fn measure_fields(
        &mut self,
        hashes: Vec<Listed>,
        measured: &mut Vec<Listed>,
    ) -> Result<(), CliError> {
        hashes.iter().for_each(|key| self.source.push(&[b"HKEYS", &key.name]));
        let mut asked = Vec::new();
        for (key, answer) in hashes.into_iter().zip(self.source.exchange().await?) {
            let Some(fields) = texts(&answer) else {
                self.set_aside(key.name, "HKEYS", answer)?;
                continue;
            };
            if fields.len() > TRANSACTION_FIELDS_MAX {
                self.skip(key.name, Reason::TooLargeWithFields);
                continue;
            }
            fields.iter().for_each(|field| self.source.push(&[b"HSTRLEN", &key.name, field]));
            asked.push(Listed { fields: fields.len(), bytes: fields.iter().map(Bytes::len).sum(), ..key });
        }
        // An error counts as 0, because `read` checks the size again.
        let answers = self.source.exchange().await?.into_iter();
        let mut sizes = answers.map(|answer| if let Answer::Int(bytes) = answer { size(bytes) } else { 0 });
        for mut key in asked {
            key.bytes += sizes.by_ref().take(key.fields).sum::<usize>();
            measured.push(key);
        }
        Ok(())
    }

    /// Reads values and deadlines. The user may lack MULTI, so two PTTLs enclose each read.
    pub(super) async fn read(&mut self, group: Vec<Listed>) -> Result<Vec<Key>, CliError> {
        let command = |is_hash| if is_hash { "HGETALL" } else { "GET" };
        // The source executes the commands when they arrive, however long its replies then take.
        let (mut read_at, mut answers, mut keys) = (now(), Vec::new(), Vec::new());
        let (began_at, batch_bytes) = (read_at, self.source.info.batch_bytes());
        for key in &group {
            self.source.push(&[b"PTTL", &key.name]);
            self.source.push(&[command(key.is_hash).as_bytes(), &key.name]);
            // Redis evicts keys before each command, so a large reply must have left it by then.
            if key.bytes > batch_bytes {
                answers.extend(self.source.exchange().await?);
                read_at = now();
            }
            self.source.push(&[b"PTTL", &key.name]);
        }
        let mut answers = answers.into_iter().chain(self.source.exchange().await?);
        let reads = std::iter::from_fn(|| Some([answers.next()?, answers.next()?, answers.next()?]));
        for (Listed { name, is_hash, .. }, [ttl_before, answer, ttl]) in group.into_iter().zip(reads) {
            let value = match (texts(&answer), answer) {
                (Some(words), _) if words.is_empty() => None,
                (Some(words), _) => Some(Value::Hash(
                    words.as_chunks().0.iter().map(|[field, value]| (field.clone(), value.clone())).collect(),
                )),
                (_, Answer::Text(value)) => Some(Value::String(value)),
                (_, Answer::Nil) => None,
                (_, other) => {
                    self.set_aside(name, command(is_hash), other)?;
                    continue;
                }
            };
            match (value, ttl) {
                (None, _) | (_, Answer::Int(-2 | 0)) => self.outcomes.gone += 1,
                (Some(value), _) if value.is_hyperloglog() => {
                    self.skip(name, Reason::Type("HyperLogLog".into()))
                }
                (Some(value), _) if value.bytes() > VALUE_MAX => self.skip(name, Reason::TooLarge),
                (_, Answer::Int(ms)) if !is_same_deadline(&ttl_before, ms, read_at - began_at) => {
                    self.changed.push(name)
                }
                (Some(value), Answer::Int(ms)) => {
                    keys.push(Key { name, value, ttl_ms: (ms > 0).then_some(ms), read_at })
                }
                (_, other) => self.set_aside(name, "PTTL", other)?,
            }
        }
        if self.source.is_quorate {
            self.outcomes.omitted += keys.extract_if(.., |key| is_library_key(key)).count();
        }
        for key in keys.extract_if(.., |key| key.transaction_bytes() > REQUEST_MAX) {
            self.skip(key.name, Reason::TooLargeWithFields);
        }
        self.skip_field_deadlines(keys).await
    }

    /// In a copy, such fields would never expire.
    async fn skip_field_deadlines(&mut self, mut keys: Vec<Key>) -> Result<Vec<Key>, CliError> {
        let mut hashes: Vec<Key> = keys.extract_if(.., |key| matches!(key.value, Value::Hash(_))).collect();
        while let [command, others @ ..] = self.field_deadline_commands
            && !hashes.is_empty()
        {
            let answers = self.read_field_deadlines(command, &hashes).await?;
            for (key, answer) in std::mem::take(&mut hashes).into_iter().zip(answers) {
                match answer {
                    Answer::List(ttls) if ttls.iter().any(|ttl| matches!(ttl, Answer::Int(0..))) => {
                        self.skip(key.name, Reason::FieldDeadlines);
                    }
                    // The missing field may have expired.
                    Answer::List(ttls) if ttls.contains(&Answer::Int(-2)) => self.changed.push(key.name),
                    Answer::List(_) => keys.push(key),
                    // The source does not know the command.
                    Answer::Error(error) if error.starts_with("ERR") => {
                        self.field_deadline_commands = others;
                        hashes.push(key);
                    }
                    other => self.set_aside(key.name, command, other)?,
                }
            }
        }
        if !hashes.is_empty() && self.source.info.may_have_field_deadlines() {
            hashes.into_iter().for_each(|key| self.skip(key.name, Reason::HiddenFieldDeadlines));
        } else {
            keys.extend(hashes);
        }
        Ok(keys)
    }

    /// Returns one answer for each hash.
    async fn read_field_deadlines(&mut self, command: &str, hashes: &[Key]) -> Result<Vec<Answer>, CliError> {
        for key in hashes {
            for fields in key.value.fields().chunks(FIELDS_PER_COMMAND_MAX) {
                let count = fields.len().to_string();
                let mut words: Vec<&[u8]> = vec![command.as_bytes(), &key.name, b"FIELDS", count.as_bytes()];
                words.extend(fields.iter().map(|(field, _)| &field[..]));
                self.source.push(&words);
            }
        }
        let mut answers = self.source.exchange().await?.into_iter();
        let join = |earlier, next| match (earlier, next) {
            (Answer::List(mut ttls), Answer::List(more)) => {
                ttls.extend(more);
                Answer::List(ttls)
            }
            (Answer::List(_), failed) | (failed, _) => failed,
        };
        let commands = hashes.iter().map(|key| key.value.fields().len().div_ceil(FIELDS_PER_COMMAND_MAX));
        Ok(commands.map(|count| answers.by_ref().take(count).fold(Answer::List(Vec::new()), join)).collect())
    }
}
