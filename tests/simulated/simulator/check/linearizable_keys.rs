//! Check of keys: each key is a linearizable register.
//!
//! For each key, there must be one order of its operations that explains every reply. This order
//! must agree with the times of the requests and replies, and with the order of commands on each
//! ordered connection. It follows that a read never returns an older value, that INCR counts
//! exactly, that conditions are evaluated correctly, and that a retried request of a client session
//! takes effect once.
//!
//! If the outcome of an operation is unknown to the client, the operation may have taken effect
//! once or never. The committed log shows more: an operation that is not in the log never took
//! effect. An operation that is in the log took effect at the latest when the first replica applied
//! it, or had no effect.
//!
//! Sources: Wing & Gong, "Testing and verifying concurrent objects", 1993. Lowe, "Testing for
//! linearizability", 2017, describes how to avoid visiting a configuration twice.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use quorate_protocol::op::{DelEx, Expiry, FencedSet, GetEx, Multi, Op, Set, SetRange, When};
use quorate_protocol::reply::{Code, Reply};

use super::verdicts::Verdict;
use crate::history::{History, Outcome, Record};
use crate::trace::hash_bytes;

/// The search for an order of the operations on a key gives up after it has visited this many
/// states (`Config`). The run is then undecided.
const CONFIGURATIONS_MAX: usize = 1_000_000;

/// The contents of a key: its value, whether it has a time to live, and its version.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Cell {
    value: Bytes,
    /// True if the key has a time to live. Clients choose such a long time that the key never
    /// expires during the run.
    has_deadline: bool,
    /// The possible versions of the key, which SET … IFVER compares. There are several if the last
    /// write was logged twice, because the check does not know which copy took effect.
    versions: Vec<u64>,
}

/// The effect of an operation on one key. An operation with several keys has one step for each.
struct Step<'a> {
    record: &'a Record,
    call: u64,
    ret: u64,
    /// The reply, if it depends only on this key. Otherwise `None`: for example, the reply to DEL
    /// with two keys also depends on the other key.
    reply: Option<&'a Reply>,
    /// True if the client does not know the outcome, so the operation may have had no effect.
    optional: bool,
    /// The previous operation on the same ordered connection, which must take effect before this
    /// one.
    before: Option<usize>,
}

/// Checks all keys whose names begin with `r` (registers) or `n` (counters).
pub fn check(history: &History) -> Verdict {
    let mut by_key: BTreeMap<&Bytes, Vec<Step<'_>>> = BTreeMap::new();
    for record in history.records() {
        for key in keys_of(&record.op) {
            if let Some(step) = step_of(record) {
                by_key.entry(key).or_default().push(step);
            }
        }
    }
    let flushes: Vec<&Record> = history.records().iter().filter(|record| record.op == Op::FlushDb).collect();
    for steps in by_key.values_mut() {
        steps.extend(flushes.iter().filter_map(|record| step_of(record)));
    }
    for record in &history.evictions {
        // An eviction deletes the key only if the key still has the evicted version. It has no
        // reply, so only the version of the key decides if the key is deleted.
        let (call, ret) = (record.invoked, record.ended);
        let step = || Step { record, call, ret, reply: None, optional: false, before: None };
        keys_of(&record.op).into_iter().for_each(|key| by_key.entry(key).or_default().push(step()));
    }
    let verdicts = by_key.into_iter().map(|(key, mut steps)| {
        steps.sort_by_key(|step| (step.call, step.record.id));
        link(&mut steps);
        search(key, &steps)
    });
    verdicts.collect()
}

fn keys_of(op: &Op) -> Vec<&Bytes> {
    let keys = match op {
        Op::Get(key) => vec![key],
        Op::Set(set) | Op::FencedSet(FencedSet { set, .. }) => vec![&set.key],
        Op::Incr(incr) => vec![&incr.key],
        Op::FillV(fill) | Op::FillWithTicket(fill) => vec![&fill.key],
        Op::Reserve(reserve) => reserve.keys.iter().collect(),
        Op::Expire(expire) => vec![&expire.key],
        Op::GetEx(get) => vec![&get.key],
        Op::SetRange(set) => vec![&set.key],
        Op::Del(_) | Op::DelEx(_) | Op::Exists(_) | Op::Append(_) | Op::MSet(_) | Op::Multi(_) => op.keys(),
        _ => Vec::new(),
    };
    let mut keys: Vec<&Bytes> =
        keys.into_iter().filter(|key| key.starts_with(b"r") || key.starts_with(b"n")).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn step_of(record: &Record) -> Option<Step<'_>> {
    let several =
        matches!(&record.op, Op::Del(keys) if keys.iter().filter(|key| key.starts_with(b"r")).count() > 1);
    let step =
        Step { record, call: record.invoked, ret: record.ended, reply: None, optional: true, before: None };
    match &record.outcome {
        Outcome::Answered(reply) if reply.failure().is_none() => {
            Some(Step { reply: (!several).then_some(reply), optional: false, ..step })
        }
        Outcome::Answered(reply)
            if reply
                .failure()
                .is_some_and(|failure| matches!(failure.code, Code::Fenced | Code::ExecAbort)) =>
        {
            None
        }
        // A read without a successful reply has no effect, so the search ignores it.
        _ if record.op.is_read() => None,
        _ => {
            let last = record.places.last()?;
            Some(Step { ret: last.time, ..step })
        }
    }
}

fn link(steps: &mut [Step<'_>]) {
    let mut last: BTreeMap<u64, usize> = BTreeMap::new();
    for (at, step) in steps.iter_mut().enumerate() {
        if step.record.ordered && !step.optional {
            step.before = last.insert(step.record.conn, at);
        }
    }
}

/// A state of the search for an order of the operations: which operations have taken effect so far,
/// and what the key contains then.
#[derive(Debug, Clone)]
struct Config {
    /// Operations are numbered in the order in which they began. All with a lower number than
    /// `base` have taken effect.
    base: usize,
    /// The numbers of the operations after `base` that have taken effect too.
    done: BTreeSet<usize>,
    cell: Option<Cell>,
}

impl Config {
    fn has(&self, at: usize) -> bool {
        at < self.base || self.done.contains(&at)
    }

    fn with(&self, at: usize, cell: Option<Cell>) -> Self {
        let mut next = Self { base: self.base, done: self.done.clone(), cell };
        next.done.insert(at);
        while next.done.remove(&next.base) {
            next.base += 1;
        }
        next
    }

    fn fingerprint(&self) -> (usize, u64) {
        let mut hash = self.cell.as_ref().map_or(1, |cell| {
            cell.versions
                .iter()
                .fold(hash_bytes(2 + u64::from(cell.has_deadline), &cell.value), |hash, version| {
                    hash_bytes(hash, &version.to_le_bytes())
                })
        });
        for at in &self.done {
            hash = hash_bytes(hash, &(*at as u64).to_le_bytes());
        }
        (self.base, hash)
    }
}

fn search(key: &Bytes, steps: &[Step<'_>]) -> Verdict {
    let mut seen = BTreeSet::new();
    let mut furthest = Rc::new(Config { base: 0, done: BTreeSet::new(), cell: None });
    // Each has a configuration and its next step. All successors at once could need gigabytes.
    let mut open = vec![(Rc::clone(&furthest), None)];
    while let Some((mut config, step)) = open.pop() {
        if let Some((at, cell)) = step {
            config = Rc::new(config.with(at, cell));
        }
        if config.base == steps.len() {
            return Verdict::Passed;
        }
        if !seen.insert(config.fingerprint()) {
            continue;
        }
        if seen.len() > CONFIGURATIONS_MAX {
            return Verdict::Undecided;
        }
        if config.base + config.done.len() > furthest.base + furthest.done.len() {
            furthest = Rc::clone(&config);
        }
        let mut next: Vec<usize> = candidates(&config, steps);
        // The search is depth-first: it continues with the last element of `next`. So the operation
        // that probably took effect first must come last.
        next.sort_by_key(|&at| std::cmp::Reverse(likely_end(&steps[at])));
        for at in next {
            if steps[at].optional {
                open.push((Rc::clone(&config), Some((at, config.cell.clone()))));
            }
            for cell in effects(key, &steps[at], config.cell.as_ref()) {
                open.push((Rc::clone(&config), Some((at, cell))));
            }
        }
    }
    let holds = furthest
        .cell
        .as_ref()
        .map_or("nothing".into(), |cell| String::from_utf8_lossy(&cell.value).into_owned());
    let stuck: Vec<String> =
        candidates(&furthest, steps).into_iter().map(|at| steps[at].record.describe()).collect();
    Verdict::Failed(format!(
        "no order of the operations on {} explains the replies; the longest partial order has {} of {} operations, then the key holds {holds}, and none of these can follow: {}",
        String::from_utf8_lossy(key),
        furthest.base + furthest.done.len(),
        steps.len(),
        stuck.join("; ")
    ))
}

fn likely_end(step: &Step<'_>) -> u64 {
    step.record.places.first().map_or(step.ret, |place| place.time.min(step.ret))
}

/// Returns the operations that may take effect next. An operation must first wait for all
/// operations that ended before it began, and for the previous one on its ordered connection.
fn candidates(config: &Config, steps: &[Step<'_>]) -> Vec<usize> {
    let mut first_end = u64::MAX;
    let mut found = Vec::new();
    for (at, step) in steps.iter().enumerate().skip(config.base) {
        if step.call > first_end {
            break;
        }
        if !config.has(at) {
            first_end = first_end.min(step.ret);
            found.push(at);
        }
    }
    found.retain(|&at| {
        steps[at].call <= first_end && steps[at].before.is_none_or(|before| config.has(before))
    });
    found
}

/// Returns true if the reply alone proves that the operation changed the key: whatever the key
/// contained before, an operation with this reply has changed it.
#[must_use]
pub fn certainly_written(op: &Op, key: &Bytes, reply: &Reply) -> bool {
    let (op, reply) = match (op, reply) {
        (Op::Multi(multi), Reply::Array(answers)) => {
            let at = multi.commands.0.iter().position(|op| !op.is_read() && op.key() == Some(key));
            let Some((op, reply)) = at.and_then(|at| Some((&multi.commands.0[at], answers.get(at)?))) else {
                return false;
            };
            (op, reply)
        }
        // DEL returns the number of deleted keys. If it is lower than the number of keys, the
        // client does not know which keys existed. So the reply proves a change only if all keys
        // were deleted.
        (Op::Del(keys), reply) => {
            return *reply == Reply::int(keys.iter().collect::<BTreeSet<_>>().len() as u64);
        }
        both => both,
    };
    if reply.failure().is_some() {
        return false;
    }
    // `record` has no position in a log, so a key that it writes gets no version. In `before`, an
    // existing key always has a version. So every write changes the state, even if the value is the
    // same.
    let record = Record::new(0, 0, op.clone());
    let step = Step { record: &record, call: 0, ret: 0, reply: Some(reply), optional: false, before: None };
    let before = states_before(op, reply);
    let mut after = before.iter().filter_map(|cell| Some((cell, effect(key, &step, cell.as_ref())?)));
    after.all(|(before, after)| *before != after)
}

/// Returns examples of what the key may have contained before the operation. They represent all
/// states in which the operation can return this reply.
fn states_before(op: &Op, reply: &Reply) -> Vec<Option<Cell>> {
    let value = match (op, reply) {
        (_, Reply::Bulk(value)) => value.clone(),
        (Op::Set(Set { when, .. }) | Op::DelEx(DelEx { when, .. }), _) => {
            when.value().cloned().unwrap_or(Bytes::from_static(b"x"))
        }
        (Op::Incr(incr), Reply::Int(sum)) => (sum - incr.by).to_string().into(),
        (Op::Append(append), Reply::Int(length)) => {
            let length = usize::try_from(*length).expect("a length is not negative");
            vec![b'x'; length - append.value.len()].into()
        }
        (Op::SetRange(_), Reply::Int(length)) => {
            vec![b'x'; usize::try_from(*length).expect("a length is not negative")].into()
        }
        _ => Bytes::from_static(b"x"),
    };
    let named = match op {
        Op::Set(Set { when: When::Version(version), .. })
        | Op::FencedSet(FencedSet { set: Set { when: When::Version(version), .. }, .. }) => *version,
        _ => 1,
    };
    let cell =
        |(version, has_deadline)| Some(Cell { value: value.clone(), has_deadline, versions: vec![version] });
    let cells = [named, u64::MAX].into_iter().flat_map(|version| [(version, false), (version, true)]);
    let other_value = Cell { value: Bytes::from_static(b"y"), has_deadline: false, versions: vec![named] };
    let compares =
        matches!(op, Op::Set(Set { when, .. }) | Op::DelEx(DelEx { when, .. }) if when.value().is_some());
    cells.map(cell).chain([None, compares.then_some(other_value)]).collect()
}

/// Returns what the key may contain after the operation. The result is empty if the operation
/// cannot return this reply.
fn effects(key: &Bytes, step: &Step<'_>, cell: Option<&Cell>) -> Vec<Option<Cell>> {
    if let (Op::Set(set), Some(cell)) = (&step.record.op, cell)
        && let When::Version(version) = set.when
        && cell.versions.len() > 1
        && cell.versions.contains(&version)
    {
        // An earlier write of this key was logged twice, so the key has one of two versions. The
        // condition IFVER may match or not, and both results are possible.
        let otherwise = Cell { versions: Vec::new(), ..cell.clone() };
        let as_it_is = Cell { versions: vec![version], ..cell.clone() };
        let both = [as_it_is, otherwise].into_iter().filter_map(|cell| effect(key, step, Some(&cell)));
        return both.collect();
    }
    effect(key, step, cell).into_iter().collect()
}

/// Returns what the key contains after the operation, or `None` if the operation cannot return this
/// reply.
fn effect(key: &Bytes, step: &Step<'_>, cell: Option<&Cell>) -> Option<Option<Cell>> {
    effect_of((0, &step.record.op), step.reply, key, step, cell)
}

/// Returns what the key contains after the command `op`, or `None` if this command cannot return
/// the reply `actual`. `at` is the number of the command in its transaction, or 0.
fn effect_of(
    (at, op): (usize, &Op),
    actual: Option<&Reply>,
    key: &Bytes,
    step: &Step<'_>,
    cell: Option<&Cell>,
) -> Option<Option<Cell>> {
    let value = || cell.map_or(Reply::Nil, |cell| Reply::Bulk(cell.value.clone()));
    let put = |value: Bytes, has_deadline| {
        let versions = step.record.places.iter().map(|place| place.of_command(at)).collect();
        Some(Cell { value, has_deadline, versions })
    };
    let has_deadline = cell.is_some_and(|cell| cell.has_deadline);
    // INCR, APPEND and SETRANGE change the value and keep the time to live.
    let written = |value: Bytes| put(value, has_deadline);
    let fits = |reply: Reply| actual.is_none_or(|actual| *actual == reply);
    let current = || cell.cloned();
    match op {
        Op::Get(_) => fits(value()).then(current),
        Op::FillV(_) | Op::FillWithTicket(_) => {
            actual.is_none_or(|actual| is_possible_fill_reply(actual, cell)).then(current)
        }
        Op::Reserve(reserve) => {
            let at = 3 * reserve.keys.iter().position(|read| read == key)?;
            let Some(Reply::Array(replies)) = actual else { return actual.is_none().then(current) };
            is_possible_fill_reply(replies.get(at)?, cell).then(current)
        }
        Op::Exists(_) => fits(Reply::Int(i64::from(cell.is_some()))).then(current),
        Op::Del(_) => fits(Reply::Int(i64::from(cell.is_some()))).then_some(None),
        Op::DelEx(del) if cell.is_some() && holds(&del.when, cell) => fits(Reply::Int(1)).then_some(None),
        Op::DelEx(_) => fits(Reply::Int(0)).then(current),
        Op::Expire(_) => fits(Reply::Int(i64::from(cell.is_some()))).then_some(None),
        Op::Incr(incr) => {
            let number =
                cell.map_or(Some(0), |cell| std::str::from_utf8(&cell.value).ok()?.parse::<i64>().ok())?;
            let sum = number + incr.by;
            fits(Reply::Int(sum)).then(|| written(format!("{sum}").into()))
        }
        Op::Set(set) | Op::FencedSet(FencedSet { set, .. }) => {
            debug_assert_eq!(set.key, *key, "steps are sorted by key");
            // A change of the leader revokes a ticket, so nil is always possible.
            let is_revoked = matches!(set.when, When::Ticket(_)) && actual == Some(&Reply::Nil);
            let holds = holds(&set.when, cell) && !is_revoked;
            let otherwise = if holds { Reply::OK } else { Reply::Nil };
            let expected = if set.get { value() } else { otherwise };
            let has_deadline = set.expiry == Expiry::Keep && has_deadline;
            fits(expected).then(|| if holds { put(set.value.clone(), has_deadline) } else { current() })
        }
        Op::GetEx(GetEx { expiry, .. }) => fits(value()).then(|| {
            let gets_deadline = *expiry != Expiry::Never;
            let changes = gets_deadline || has_deadline;
            cell.and_then(|cell| if changes { put(cell.value.clone(), gets_deadline) } else { current() })
        }),
        Op::Persist(_) => fits(Reply::Int(i64::from(has_deadline))).then(|| {
            cell.and_then(|cell| if has_deadline { put(cell.value.clone(), false) } else { current() })
        }),
        Op::SetRange(set) if set.value.is_empty() => {
            fits(Reply::int(cell.map_or(0, |cell| cell.value.len()) as u64)).then(current)
        }
        Op::SetRange(set) => {
            let value = overwritten(cell.map_or(b"", |cell| &cell.value), set);
            fits(Reply::int(value.len() as u64)).then(|| written(value))
        }
        Op::GetDel(_) => fits(value()).then_some(None),
        Op::FlushDb => fits(Reply::OK).then_some(None),
        Op::Append(append) => {
            let value = [cell.map_or(&b""[..], |cell| &cell.value), &append.value].concat();
            fits(Reply::int(value.len() as u64)).then(|| written(value.into()))
        }
        Op::MSet(mset) => {
            let value = mset.pairs.iter().find(|(name, _)| name == key).map(|(_, value)| value.clone())?;
            fits(Reply::OK).then(|| put(value, false))
        }
        Op::Multi(multi) => effect_of_transaction(multi, actual, key, step, cell),
        _ => None,
    }
}

fn holds(when: &When, cell: Option<&Cell>) -> bool {
    match when {
        When::Always => true,
        When::Absent | When::Version(0) | When::Ticket(_) => cell.is_none(),
        When::Present => cell.is_some(),
        When::Version(version) => cell.is_some_and(|cell| cell.versions.contains(version)),
        When::Equal(value) => cell.is_some_and(|cell| cell.value == **value),
        When::NotEqual(value) => cell.is_none_or(|cell| cell.value != **value),
    }
}

/// Returns what a key contains after a transaction, or `None` if the transaction cannot return the
/// reply `actual`.
fn effect_of_transaction(
    multi: &Multi,
    actual: Option<&Reply>,
    key: &Bytes,
    step: &Step<'_>,
    cell: Option<&Cell>,
) -> Option<Option<Cell>> {
    let unchanged = multi
        .watched
        .iter()
        .filter(|(name, _)| name == key)
        .all(|(_, version)| cell.map_or(*version == 0, |cell| cell.versions.contains(version)));
    if actual == Some(&Reply::Nil) || (actual.is_none() && !unchanged) {
        // The transaction was aborted, because another client had changed a watched key. None of
        // its commands was executed, so it left this key as it was.
        return Some(cell.cloned());
    }
    let at = multi.commands.0.iter().position(|op| op.key() == Some(key));
    let actual = |at: usize| if let Some(Reply::Array(all)) = actual { all.get(at) } else { None };
    let after = at.map_or(Some(cell.cloned()), |at| {
        effect_of((at, &multi.commands.0[at]), actual(at), key, step, cell)
    });
    after.filter(|_| unchanged)
}

/// Returns true if GETV FILL can return the reply `actual` when the key contains `cell`.
fn is_possible_fill_reply(actual: &Reply, cell: Option<&Cell>) -> bool {
    let Reply::Array(fields) = actual else { return false };
    match (&fields[..], cell) {
        ([Reply::Nil, Reply::Int(0), Reply::Int(_)], None) => true,
        ([Reply::Bulk(actual), version, Reply::Int(0)], Some(cell)) => {
            *actual == cell.value && cell.versions.iter().any(|known| Reply::int(*known) == *version)
        }
        _ => false,
    }
}

/// Returns the value of a key after SETRANGE.
fn overwritten(old: &[u8], part: &SetRange) -> Bytes {
    let from = usize::try_from(part.offset).expect("offsets fit in usize");
    let to = from + part.value.len();
    let mut value = old.to_vec();
    value.resize(to.max(old.len()), 0);
    value[from..to].copy_from_slice(&part.value);
    value.into()
}
