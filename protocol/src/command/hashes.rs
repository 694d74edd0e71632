//! Parses the arguments of commands on hashes, with the errors of Redis.

use bytes::Bytes;

use super::argument_reader::{Words, failure};
use super::keys::{page_size, pattern};
use super::parsed::{Parsed, op};
use super::waiting_reads::WaitOptions;
use crate::limits::FIELDS_PER_COMMAND_MAX;
use crate::op::{HashChange, HashPage, HashQuery, HashRead, HashScan, HashWrite, Op, RandomFields};
use crate::reply::{Code, Failure};
use crate::wire::Added;

fn read(key: Bytes, query: HashQuery) -> Parsed {
    op(Op::HashRead(HashRead { key, query }))
}

fn write(key: Bytes, change: HashChange) -> Parsed {
    op(Op::HashWrite(HashWrite { key, change }))
}

fn fields(words: &mut Words<'_>) -> Result<Vec<Bytes>, Failure> {
    words.take_up_to(FIELDS_PER_COMMAND_MAX, "field")
}

fn pairs(words: &mut Words<'_>) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    let count = words.count_pairs()?;
    if count > FIELDS_PER_COMMAND_MAX {
        let text =
            format!("a command can write at most {FIELDS_PER_COMMAND_MAX} fields; send several commands");
        return Err(failure(Code::TooBig, text));
    }
    let pairs = core::mem::take(&mut words.rest).as_chunks().0.iter();
    Ok(pairs.map(|[field, value]| (field.clone(), value.clone())).collect())
}

pub(super) fn get(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::Value(words.next()?))
}

pub(super) fn m_get(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::Values(fields(words)?))
}

pub(super) fn exists(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::Exists(words.next()?))
}

pub(super) fn strlen(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::Length(words.next()?))
}

pub(super) fn len(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::Count)
}

pub(super) fn get_all(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::All)
}

pub(super) fn keys(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::AllFields)
}

pub(super) fn values(words: &mut Words<'_>) -> Parsed {
    read(words.key()?, HashQuery::AllValues)
}

pub(super) fn set(words: &mut Words<'_>) -> Parsed {
    write(words.key()?, HashChange::Set(pairs(words)?))
}

pub(super) fn m_set(words: &mut Words<'_>) -> Parsed {
    write(words.key()?, HashChange::SetWithOk(pairs(words)?))
}

pub(super) fn set_nx(words: &mut Words<'_>) -> Parsed {
    write(words.key()?, HashChange::SetIfAbsent((words.next()?, words.next()?)))
}

pub(super) fn del(words: &mut Words<'_>) -> Parsed {
    write(words.key()?, HashChange::Remove(fields(words)?))
}

pub(super) fn incr_by(words: &mut Words<'_>) -> Parsed {
    write(words.key()?, HashChange::Add((words.next()?, words.integer()?)))
}

pub(super) fn incr_by_float(words: &mut Words<'_>) -> Parsed {
    write(words.key()?, HashChange::AddFloat((words.next()?, words.next()?)))
}

pub(super) fn get_del(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    words.option(&["FIELDS"], &mut 0)?;
    if usize::try_from(words.integer()?) != Ok(words.rest.len()) {
        return Err(failure(Code::Err, "The `numfields` parameter must match the number of arguments"));
    }
    write(key, HashChange::Take(fields(words)?))
}

pub(super) fn get_v(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let (mut wait, mut seen) = (WaitOptions::default(), 0);
    while let Some(option) = words.option(&["AFTER", "WAIT"], &mut seen)? {
        wait.read(option, words)?;
    }
    op(wait.finish(&key, words)?.map_or(Op::HashGetV(key), Op::HashGetVAfter))
}

pub(super) fn scan(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let cursor = words.number("cursor", 0, u64::MAX).map_err(|_| failure(Code::Err, "invalid cursor"))?;
    let mut page = HashPage { cursor: u32::try_from(cursor).unwrap_or(u32::MAX), ..HashPage::FIRST };
    let (mut scan, mut seen) = (HashScan { pattern: None, page: Added(None), with_values: true }, 0);
    while let Some(option) = words.option(&["MATCH", "COUNT", "NOVALUES"], &mut seen)? {
        match option {
            "MATCH" => scan.pattern = Some(pattern(words)?),
            "COUNT" => page.count = page_size(words, HashPage::FIRST.count)?,
            _ => scan.with_values = false,
        }
    }
    scan.page = Added((page != HashPage::FIRST).then_some(page));
    read(key, HashQuery::Scan(scan))
}

pub(super) fn rand_field(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let count = if words.rest.is_empty() { None } else { Some(words.integer()?) };
    if count.is_some_and(|count| count < 0 && count.unsigned_abs() > FIELDS_PER_COMMAND_MAX as u64) {
        return Err(failure(
            Code::Err,
            format!("value is out of range; the lowest count is -{FIELDS_PER_COMMAND_MAX}"),
        ));
    }
    let with_values = words.option(&["WITHVALUES"], &mut 0)?.is_some();
    read(key, HashQuery::Random(RandomFields { count, with_values, in_pairs: false, seed: 0 }))
}
