//! Parses the arguments of the commands on locks.

use bytes::Bytes;

use super::argument_reader::Words;
use super::lists::{ListOptions, list_options};
use super::parsed::{Parsed, op};
use super::waiting_reads::WaitOptions;
use crate::limits::{DURATION_MAX, LOCK_SLOTS_MAX, LOCK_TTL, LOCK_WITHIN_MAX, LOCKS_COUNT, LOCKS_COUNT_MAX};
use crate::op::{Downgrade, Fence, KeepAlive, ListLocks, Lock, LockMode, Op, Renew, Unlock};

/// The default lease of a lock.
///
/// A lock with a named owner is still held when the connection ends, so the owner must renew it. A
/// lock without a named owner is released when its connection ends, so it needs no lease. It gets
/// `DURATION_MAX`, which means that the lease never ends.
fn default_ttl(owner: Option<&Bytes>) -> u64 {
    if owner.is_some() { LOCK_TTL } else { DURATION_MAX }
}

pub(super) fn lock(words: &mut Words<'_>) -> Parsed {
    const OPTIONS: &[&str] = &["WITHIN", "SHARED", "SLOTS", "OWNER", "TTL", "WAIT", "NOTIFY", "STANDBY"];
    let name = words.name("lock name")?;
    if words.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(b"DOWNGRADE")) {
        return downgrade(words, name);
    }
    let mut lock = Lock {
        name,
        mode: LockMode::Exclusive,
        owner: None,
        ttl: 0,
        wait: 0,
        notify: false,
        standby: false,
        within: Vec::new(),
    };
    let mut seen = 0;
    while let Some(option) = words.option(OPTIONS, &mut seen)? {
        match option {
            "SHARED" | "SLOTS" if lock.mode != LockMode::Exclusive => {
                return Err(words.syntax("SHARED and SLOTS exclude each other"));
            }
            "SHARED" => lock.mode = LockMode::Shared,
            "SLOTS" => lock.mode = LockMode::Slots(words.count("SLOTS", LOCK_SLOTS_MAX)?),
            "OWNER" => lock.owner = Some(words.name("owner")?),
            "TTL" => lock.ttl = words.millis("TTL", 1)?,
            "WITHIN" if lock.within.len() == LOCK_WITHIN_MAX => {
                let text =
                    format!("WITHIN may stand at most {LOCK_WITHIN_MAX} times; name the innermost locks");
                return Err(words.syntax(&text));
            }
            "WITHIN" => {
                lock.within.push(Fence { lock: words.name("lock name")?, token: words.token()? });
                // The first of `OPTIONS` may be repeated.
                seen &= !1;
            }
            "STANDBY" => lock.standby = true,
            "NOTIFY" => lock.notify = true,
            _ => lock.wait = words.millis("WAIT", 0)?,
        }
    }
    if lock.ttl == 0 {
        lock.ttl = default_ttl(lock.owner.as_ref());
    }
    op(Op::Lock(lock))
}

fn downgrade(words: &mut Words<'_>, name: Bytes) -> Parsed {
    words.next()?;
    let mut seen = 0;
    if words.option(&["TOKEN"], &mut seen)?.is_none() {
        return Err(words.syntax("DOWNGRADE needs TOKEN n"));
    }
    op(Op::Downgrade(Downgrade { name, token: words.token()? }))
}

pub(super) fn unlock(words: &mut Words<'_>) -> Parsed {
    let mut unlock = Unlock { name: words.name("lock name")?, owner: None, token: None };
    let mut seen = 0;
    while let Some(option) = words.option(&["OWNER", "TOKEN"], &mut seen)? {
        match option {
            "OWNER" => unlock.owner = Some(words.name("owner")?),
            _ => unlock.token = Some(words.token()?),
        }
    }
    op(Op::Unlock(unlock))
}

pub(super) fn renew(words: &mut Words<'_>) -> Parsed {
    let mut renew = Renew { name: words.name("lock name")?, owner: None, token: None, ttl: 0 };
    let mut seen = 0;
    while let Some(option) = words.option(&["OWNER", "TOKEN", "TTL"], &mut seen)? {
        match option {
            "OWNER" => renew.owner = Some(words.name("owner")?),
            "TOKEN" => renew.token = Some(words.token()?),
            _ => renew.ttl = words.millis("TTL", 1)?,
        }
    }
    op(Op::Renew(renew))
}

pub(super) fn keep_alive(words: &mut Words<'_>) -> Parsed {
    let ttl = words.millis("the lease", 1)?;
    op(Op::KeepAlive(KeepAlive { ttl, owners: words.names("owner")? }))
}

pub(super) fn fence(words: &mut Words<'_>) -> Parsed {
    op(Op::CheckFence(Fence { lock: words.name("lock name")?, token: words.token()? }))
}

pub(super) fn locks(words: &mut Words<'_>) -> Parsed {
    op(match list_options(words, LOCKS_COUNT, LOCKS_COUNT_MAX)? {
        ListOptions::EachShard(pattern, count) => Op::ListLocks(ListLocks { pattern, count }),
        ListOptions::Page(page) => Op::LocksPage(page),
    })
}

pub(super) fn lock_waits(words: &mut Words<'_>) -> Parsed {
    if words.rest.is_empty() {
        return op(Op::LockWaits);
    }
    match list_options(words, LOCKS_COUNT, LOCKS_COUNT_MAX)? {
        ListOptions::EachShard(..) => Err(words.syntax("MATCH and COUNT need CURSOR")),
        ListOptions::Page(page) => op(Op::LockWaitsPage(page)),
    }
}

pub(super) fn lock_force(words: &mut Words<'_>) -> Parsed {
    op(Op::ForceUnlock(words.name("lock name")?))
}

pub(super) fn lock_info(words: &mut Words<'_>) -> Parsed {
    let name = words.name("lock name")?;
    let (mut wait, mut seen) = (WaitOptions::default(), 0);
    while let Some(option) = words.option(&["AFTER", "WAIT"], &mut seen)? {
        wait.read(option, words)?;
    }
    op(wait.finish(&name, words)?.map_or(Op::LockInfo(name), Op::LockInfoAfter))
}
