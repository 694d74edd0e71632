//! Parses the commands and options of durable steps.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::argument_reader::{Words, check_name, failure, job_id, receipt};
use super::parsed::{Parsed, op};
use crate::limits::{ENTRY_NAME_MAX, ENTRY_VALUE_MAX, MANY_MAX};
use crate::op::{
    AwaitEntries, Awaited, DeadLetterRights, EntriesMark, ListEntries, ListNewEntries, Op, Pub, Receipt,
    Reopen, SetEntry, Spawn,
};
use crate::reply::{Code, Failure};

/// Reads `id@attempt`. A plain id would let a consumer act for a job that it has lost.
fn delivery(words: &mut Words<'_>) -> Result<Receipt, Failure> {
    let receipt = receipt(&words.next()?)?;
    receipt.attempt.map(|_| receipt).ok_or_else(|| words.syntax("name the delivery as id@attempt"))
}

fn name(words: &mut Words<'_>) -> Result<Bytes, Failure> {
    let name = words.next()?;
    check_name(&name, "name", ENTRY_NAME_MAX).map(|()| name)
}

fn entry(words: &mut Words<'_>, topic: Bytes, receipt: Receipt) -> Result<Box<SetEntry>, Failure> {
    let (name, value) = (name(words)?, words.next()?);
    if value.len() > ENTRY_VALUE_MAX {
        let text = format!(
            "value of {} bytes exceeds the limit of {ENTRY_VALUE_MAX}; keep it elsewhere, and store its name",
            value.len()
        );
        return Err(failure(Code::TooBig, text));
    }
    Ok(SetEntry { topic, receipt, rights: DeadLetterRights(None), name, value }.into())
}

pub(super) fn step(words: &mut Words<'_>) -> Parsed {
    let (topic, receipt) = (words.topic()?, delivery(words)?);
    op(Op::Step(entry(words, topic, receipt)?))
}

pub(super) fn signal(words: &mut Words<'_>) -> Parsed {
    let (topic, id) = (words.topic()?, job_id(&words.next()?)?);
    let entry = entry(words, topic, Receipt { id, attempt: None })?;
    let is_for_inbox = words.option(&["INBOX"], &mut 0)?.is_some();
    words.end()?;
    op(if is_for_inbox { Op::AddToInbox(entry) } else { Op::Signal(entry) })
}

fn name_and_timeout(words: &mut Words<'_>) -> Result<(Bytes, Option<u64>), Failure> {
    let name = name(words)?;
    let has_timeout = words.option(&["TIMEOUT"], &mut 0)?.is_some();
    Ok((name, has_timeout.then(|| words.long_millis("TIMEOUT", 0)).transpose()?))
}

fn receive(words: &mut Words<'_>) -> Result<Awaited, Failure> {
    let name = name(words)?;
    let mut timeout = None;
    let mut closes = false;
    let mut seen = 0;
    while let Some(option) = words.option(&["TIMEOUT", "CLOSE"], &mut seen)? {
        if option == "TIMEOUT" {
            timeout = Some(words.long_millis("TIMEOUT", 0)?);
        } else {
            closes = true;
        }
    }
    Ok(if closes { Awaited::InboxOrClose((name, timeout)) } else { Awaited::Inbox((name, timeout)) })
}

pub(super) fn wait(words: &mut Words<'_>) -> Parsed {
    let (topic, receipt) = (words.topic()?, delivery(words)?);
    let awaited = match words.option(&["SIGNAL", "SLEEP", "CHILDREN", "INBOX"], &mut 0)? {
        Some("SIGNAL") => Awaited::Signal(name_and_timeout(words)?),
        Some("INBOX") => receive(words)?,
        Some("SLEEP") => Awaited::Sleep((name(words)?, words.long_millis("the time of SLEEP", 0)?)),
        _ => {
            words.limit_rest(MANY_MAX, "name")?;
            let mut names = vec![name(words)?];
            while !words.rest.is_empty() {
                names.push(name(words)?);
            }
            let mut seen = BTreeSet::new();
            names.retain(|name| seen.insert(name.clone()));
            Awaited::Children(names)
        }
    };
    words.end()?;
    op(Op::AwaitEntries(AwaitEntries { topic, receipt, awaited }.into()))
}

pub(super) fn reopen(words: &mut Words<'_>) -> Parsed {
    let topic = words.topic()?;
    let id = job_id(&words.next()?)?;
    op(Op::Reopen(Reopen { topic, id, name: name(words)?, rights: DeadLetterRights(None) }.into()))
}

pub(super) fn list(words: &mut Words<'_>) -> Parsed {
    let all = i64::MAX.cast_unsigned();
    let (topic, id) = (words.topic()?, job_id(&words.next()?)?);
    let (mut list, mut seen) = (ListEntries { topic, id, max_body: all, rights: DeadLetterRights(None) }, 0);
    let mut known = None;
    while let Some(option) = words.option(&["MAXBODY", "KNOWN"], &mut seen)? {
        if option == "MAXBODY" {
            list.max_body = words.number("MAXBODY", 0, all)?;
        } else {
            let mark = EntriesMark::parse(&words.next()?);
            known = Some(mark.ok_or_else(|| words.syntax("KNOWN takes 0, or the mark of an earlier reply"))?);
        }
    }
    op(match known {
        Some(known) => Op::ListNewEntries(ListNewEntries { list, known }),
        None => Op::ListEntries(list),
    })
}

/// The arguments of the option PARENT.
pub(super) struct Parent(Bytes, Receipt, Bytes);

impl Parent {
    pub(super) fn read(words: &mut Words<'_>) -> Result<Self, Failure> {
        Ok(Self(words.topic()?, delivery(words)?, name(words)?))
    }

    pub(super) fn of(self, child: Pub, words: &Words<'_>) -> Parsed {
        // A child with the KEY of its parent would wait for it for ever.
        if child.id.is_some() || child.unique.is_some() || child.key.is_some() || child.full.is_some() {
            return Err(
                words.syntax("PARENT excludes ID, UNIQUE, KEY and FULL; its name prevents duplicates")
            );
        }
        let Self(topic, receipt, name) = self;
        op(Op::Spawn(Spawn { topic, receipt, name, child }.into()))
    }
}
