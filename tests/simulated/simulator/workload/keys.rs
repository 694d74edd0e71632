//! The workload of clients that read and write keys.

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{
    Append, Commands, DelEx, Expire, Expiry, FillV, GetEx, Incr, MSet, Multi, Only, Op, Reserve, Set,
    SetRange, Ttl, When,
};

use super::names::{COUNTERS, FILLED, PAIR, REGISTERS, name};
use crate::history::History;

/// A time to live in milliseconds that is longer than every run, so that the key never expires.
const LONG_TTL_MS: u64 = 1 << 40;

pub(super) fn next_read(rng: &mut Rng, history: &History) -> Op {
    let id = history.next_id();
    match rng.below(7) {
        6 => next_fill(rng),
        0 => Op::Get(name("n", rng.below(COUNTERS))),
        1 => Op::Get(name("t", id.saturating_sub(rng.below(60)))),
        _ => Op::Get(name("r", rng.below(REGISTERS))),
    }
}

pub(super) fn next_op(rng: &mut Rng, history: &History) -> Op {
    let id = history.next_id();
    if rng.chance(8) {
        return Op::FlushDb;
    }
    let key = name("r", rng.below(REGISTERS));
    match rng.below(39) {
        37 | 38 => next_comparison(rng, history, key),
        30..=32 => next_fill(rng),
        34..=36 => next_ambiguous_write(rng, history, &key),
        33 => delete_filled(rng, id),
        24 => Op::Append(Append { key, value: format!("+{id}").into() }),
        25 => {
            let other = name("r", rng.below(REGISTERS));
            let mut pairs = vec![(key.clone(), name("v", id))];
            if other != key {
                pairs.push((other, name("w", id)));
            }
            Op::MSet(MSet { pairs, absent: false })
        }
        26..=29 => next_pair_op(rng, history),
        0..=5 => Op::Get(key),
        6..=12 => next_set(rng, history, key),
        13 | 14 => {
            let extra_key = format!("{{{}}}{id}", String::from_utf8_lossy(&key));
            let mut keys = vec![key, extra_key.into()];
            if rng.chance(200) {
                keys.push(name("r", rng.below(REGISTERS)));
            }
            Op::Del(keys)
        }
        15 => Op::Exists(vec![key]),
        16 => Op::Expire(Expire { key, ms: -i64::try_from(id).expect("small"), only: Only::Always }),
        17..=19 => {
            let by = i64::try_from(rng.below(1 << 30) << 16 | id & 0xffff).expect("small");
            Op::Incr(Incr { key: name("n", rng.below(COUNTERS)), by })
        }
        20 => Op::Get(name("n", rng.below(COUNTERS))),
        21 => {
            let (key, value) = (name("t", id), name("v", id));
            let ms = 50 + rng.below(3000);
            Op::Set(Set { key, value, when: When::Always, expiry: Expiry::After(ms), get: false })
        }
        22 => Op::Get(name("t", id.saturating_sub(rng.below(60)))),
        _ => Op::Ttl(Ttl { key: name("t", id.saturating_sub(rng.below(60))), millis: true }),
    }
}

/// Chooses a write whose reply may be the same whether the write has changed the key or not.
fn next_ambiguous_write(rng: &mut Rng, history: &History, key: &Bytes) -> Op {
    let id = history.next_id();
    let get_ex = |expiry| Op::GetEx(GetEx { key: key.clone(), expiry });
    let set_range = |offset, value| Op::SetRange(SetRange { key: key.clone(), offset, value });
    match rng.below(6) {
        0 => set_range(id, Bytes::new()),
        1 => set_range(rng.below(20), format!("={id}=").into()),
        2 => get_ex(Expiry::After(LONG_TTL_MS + id)),
        3 => with_number(key, id, get_ex(Expiry::Never)),
        4 => with_number(key, id, Op::Persist(key.clone())),
        _ => {
            let (value, when) = (name("v", id), When::Absent);
            Op::Set(Set { key: key.clone(), value, when, expiry: Expiry::Never, get: true })
        }
    }
}

/// Chooses a SET of a key that expires soon, or a read of a key that was set recently.
pub(super) fn next_expiring_op(rng: &mut Rng, history: &History) -> Op {
    // The key is one of the last three that were set. So several clients read the same key at
    // about the time at which it expires.
    let keys = history.records().iter().rev().filter_map(|record| match &record.op {
        Op::Set(set) => Some(set.key.clone()),
        _ => None,
    });
    let recent_key = keys.take(3).nth(usize::try_from(rng.below(3)).expect("small"));
    match (rng.below(20), recent_key) {
        (0, _) | (_, None) => {
            let id = history.next_id();
            let (key, value) = (name("t", id), name("v", id));
            let expiry = Expiry::After(2 + rng.below(300));
            Op::Set(Set { key, value, when: When::Always, expiry, get: false })
        }
        (1..=4, Some(key)) => Op::Ttl(Ttl { key, millis: true }),
        (_, Some(key)) => Op::Get(key),
    }
}

pub(super) fn next_fill_op(rng: &mut Rng, id: u64) -> Op {
    if rng.chance(350) { delete_filled(rng, id) } else { next_fill(rng) }
}

fn delete_filled(rng: &mut Rng, id: u64) -> Op {
    let filled = rng.below(FILLED);
    Op::Del(vec![name("rf", filled), format!("{{rf{filled}}}{id}").into()])
}

fn next_fill(rng: &mut Rng) -> Op {
    let key = name("rf", rng.below(FILLED));
    let fill = FillV { key, ms: 50 + rng.below(1000) };
    if fill.ms.is_multiple_of(3) { Op::FillV(fill) } else { Op::FillWithTicket(fill) }
}

fn next_pair_op(rng: &mut Rng, history: &History) -> Op {
    let id = history.next_id();
    let [first, second] = PAIR.map(Bytes::from);
    let get = |key: &Bytes| Op::Get(key.clone());
    let set = |key: &Bytes| {
        let (key, value) = (key.clone(), name("v", id));
        Op::Set(Set { key, value, when: When::Always, expiry: Expiry::Never, get: false })
    };
    let append = |key: &Bytes| Op::Append(Append { key: key.clone(), value: format!("+{id}").into() });
    let commands = match rng.below(7) {
        6 => {
            let keys = vec![first, second];
            let reserved = keys[..=rng.index(2)].to_vec();
            return Op::Reserve(Reserve { keys, reserved }.into());
        }
        0 => return get(&first),
        1 => return get(&second),
        2 => vec![get(&first), get(&second)],
        3 => vec![set(&first), Op::GetDel(second.clone())],
        4 => vec![append(&second), set(&first)],
        _ => vec![set(&second), append(&first)],
    };
    let version = |key: &Bytes| history.versions.get(key).copied().unwrap_or(0);
    let watched = match rng.below(3) {
        0 => vec![(first.clone(), version(&first))],
        1 => vec![(first.clone(), version(&first)), (second.clone(), version(&second))],
        _ => Vec::new(),
    };
    Op::Multi(Multi { watched, commands: Commands(commands) }.into())
}

fn next_set(rng: &mut Rng, history: &History, key: Bytes) -> Op {
    let id = history.next_id();
    let version = history.versions.get(&key).copied().unwrap_or(0);
    let when = match rng.below(8) {
        0 => When::Absent,
        1 => When::Present,
        2 => When::Version(0),
        3 | 4 => When::Version(version),
        _ => When::Always,
    };
    let expiry = if rng.chance(200) { Expiry::Keep } else { Expiry::Never };
    Op::Set(Set { key, value: name("v", id), when, expiry, get: rng.chance(250) })
}

/// Chooses a read or a write of a register. Many of the writes have an ambiguous reply.
pub(super) fn next_ambiguous_op(rng: &mut Rng, history: &History) -> Op {
    let key = name("r", rng.below(REGISTERS));
    match rng.below(5) {
        0 | 1 => Op::Get(key),
        2 | 3 => next_ambiguous_write(rng, history, &key),
        _ => next_set(rng, history, key),
    }
}

/// Chooses a write that compares the value of the key with that of a recent SET.
fn next_comparison(rng: &mut Rng, history: &History, key: Bytes) -> Op {
    let id = history.next_id();
    let values = history.records().iter().rev().take(500).filter_map(|record| match &record.op {
        Op::Set(set) if set.key == key && record.succeeded() => Some(set.value.clone()),
        _ => None,
    });
    let value = Box::new(values.take(1 + usize::from(rng.chance(250))).last().unwrap_or_default());
    let when = if rng.chance(600) { When::Equal(value) } else { When::NotEqual(value) };
    if rng.chance(500) {
        return Op::Set(Set { key, value: name("v", id), when, expiry: Expiry::Never, get: rng.chance(250) });
    }
    with_number(&key, id, Op::DelEx(DelEx { key: key.clone(), when }))
}

/// Each operation contains its own number, so that the checks can find it in the log. A command
/// without an argument for it gets a transaction, with a second command whose key has the number.
fn with_number(key: &Bytes, id: u64, op: Op) -> Op {
    let extra_key = Op::GetDel(format!("{{{}}}{id}", String::from_utf8_lossy(key)).into());
    Op::Multi(Multi { watched: Vec::new(), commands: Commands(vec![op, extra_key]) }.into())
}
