//! Parses the arguments of the commands on queues.

use bytes::Bytes;

use super::argument_reader::{Words, check_name, failure, group, integer, receipt};
use super::lists::{ListOptions, list_options};
use super::parsed::{Parsed, op};
use super::steps::Parent;
use super::{history, jobs, tenants};
use crate::limits::{
    BACKOFF_MAX, FETCH_MAX, LEASES_COUNT, LEASES_COUNT_MAX, MANY_MAX, MAX_DELIVER, PREFETCH, PREFETCH_MAX,
    PRIORITY_MAX, REASON_BYTES_MAX, TOPIC_MESSAGES_MAX, TOPICS_COUNT, TOPICS_COUNT_MAX, WORKER_NAME_MAX,
};
use crate::op::{
    Ack, DEAD_LETTERS, Extend, Fence, Fetch, Group, GroupAdd, ListCursor, ListLeases, ListPage, ListTopics,
    Nack, Op, Pub, QSet, Serve, Start, Sub, cut_text,
};
use crate::reply::{Code, Failure};
use crate::wire::Added;

const NAME_EXCLUDES: &str = "NAME excludes ID, UNIQUE and PARENT; the name alone prevents duplicates";
const ISOLATE_NEEDS_FULL: &str = "ISOLATE needs FULL, which shows whether a message is a suspect";

pub(super) fn publish(words: &mut Words<'_>) -> Parsed {
    let topic = words.topic()?;
    let mut publish = Pub::new(topic, words.value("message")?);
    let known = &[
        "ID", "UNIQUE", "KEY", "PRIORITY", "DELAY", "AT", "TTL", "FENCE", "FULL", "TENANT", "PARENT", "NAME",
        "HEADER",
    ];
    let (mut parent, mut seen) = (None, 0);
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "ID" | "NAME" if publish.id.is_some() => return Err(words.syntax(NAME_EXCLUDES)),
            "ID" => publish.id = Some(words.name("message ID")?),
            "NAME" => {
                publish.id = Some(words.name("job name")?);
                publish.is_name.0 = Some(());
            }
            "UNIQUE" => publish.unique = Some(words.name("UNIQUE text")?),
            "TENANT" => publish.tenant.0 = Some(tenants::name(words)?),
            "PARENT" => parent = Some(Box::new(Parent::read(words)?)),
            "KEY" => publish.key = Some(words.name("message key")?),
            "PRIORITY" => {
                let priority = words.number("PRIORITY", 0, u64::from(PRIORITY_MAX))?;
                publish.priority = u8::try_from(priority).expect("the number is at most PRIORITY_MAX");
            }
            "HEADER" => {
                jobs::header(words, publish.headers.0.get_or_insert_default())?;
                // This option may be repeated.
                seen &= !(1 << (known.len() - 1));
            }
            "FULL" => publish.full.0 = Some(()),
            "TTL" => publish.ttl = Some(words.long_millis("TTL", 1)?),
            "FENCE" => publish.fence = Some(Fence { lock: words.name("lock name")?, token: words.token()? }),
            _ if publish.start != Start::Now => return Err(words.syntax("DELAY and AT exclude each other")),
            "AT" => publish.start = Start::At(words.due_ms("AT")?),
            _ => {
                let delay = words.long_millis("DELAY", 0)?;
                publish.start = if delay == 0 { Start::Now } else { Start::After(delay) };
            }
        }
    }
    if publish.is_name.is_some() && (publish.unique.is_some() || parent.is_some()) {
        return Err(words.syntax(NAME_EXCLUDES));
    }
    match parent {
        None => op(Op::Pub(publish.into())),
        Some(parent) => parent.of(publish, words),
    }
}

fn worker(words: &mut Words<'_>) -> Result<Added<Box<Bytes>>, Failure> {
    let name = words.next()?;
    check_name(&name, "worker", WORKER_NAME_MAX)?;
    Ok(Added(Some(name.into())))
}

pub(super) fn fetch(words: &mut Words<'_>) -> Parsed {
    let mut fetch = Fetch::new(words.topic()?, 1);
    let mut seen = 0;
    let known = &["GROUP", "COUNT", "BLOCK", "LEASE", "DETACHED", "FULL", "WORKER", "ISOLATE"];
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "GROUP" => fetch.group = group(words)?,
            "COUNT" => fetch.count = words.count("COUNT", FETCH_MAX)?,
            "BLOCK" => fetch.block = words.millis("BLOCK", 0)?,
            "FULL" => fetch.full = true,
            "WORKER" => fetch.worker = worker(words)?,
            "ISOLATE" => fetch.isolates = true,
            "DETACHED" => fetch.detached = true,
            _ => fetch.lease = Some(words.millis("LEASE", 1)?),
        }
    }
    if fetch.isolates && !fetch.full {
        return Err(words.syntax(ISOLATE_NEEDS_FULL));
    }
    op(Op::Fetch(fetch))
}

pub(super) fn ack(words: &mut Words<'_>) -> Parsed {
    let topic = words.topic()?;
    let end = words
        .rest
        .iter()
        .position(|word| word.eq_ignore_ascii_case(b"GROUP") || word.eq_ignore_ascii_case(b"RESULT"));
    let (ids, options) = words.rest.split_at(end.unwrap_or(words.rest.len()));
    if ids.len() > MANY_MAX {
        let text =
            format!("{} ids in one ACK exceed the limit of {MANY_MAX}; send several commands", ids.len());
        return Err(failure(Code::TooBig, text));
    }
    if ids.is_empty() {
        return Err(words.syntax("a message id is missing"));
    }
    let (mut ack, mut seen) = (Ack::new(topic, None, ids.iter().map(receipt).collect::<Result<_, _>>()?), 0);
    words.rest = options;
    while let Some(option) = words.option(&["GROUP", "RESULT", "HISTORY", "ATLEAST"], &mut seen)? {
        match option {
            "GROUP" => ack.group = group(words)?,
            "HISTORY" => ack.keeps_result = true,
            "ATLEAST" => ack.kept_ms = words.count("ATLEAST", u32::MAX)?,
            _ => ack.result.0 = Some(words.value("result")?.into()),
        }
    }
    if ack.keeps_result && (ack.result.is_none() || ack.receipts.len() > 1) {
        return Err(words.syntax("HISTORY needs one message and its RESULT"));
    }
    if ack.kept_ms > 0 && !ack.keeps_result {
        return Err(words.syntax("ATLEAST needs HISTORY"));
    }
    if ack.result.is_some() && !ack.keeps_result && (ack.receipts.len() > 1 || ack.group.is_some()) {
        return Err(words.syntax("RESULT belongs to one message of the default group"));
    }
    op(Op::Ack(ack))
}

/// Reads the options at the end of a command whose only option is GROUP.
fn only_group(words: &mut Words<'_>) -> Result<Option<Bytes>, Failure> {
    let (mut name, mut seen) = (None, 0);
    while words.option(&["GROUP"], &mut seen)?.is_some() {
        name = group(words)?;
    }
    Ok(name)
}

pub(super) fn nack(words: &mut Words<'_>) -> Parsed {
    let topic = words.topic()?;
    let mut nack = Nack::new(topic, receipt(&words.next()?)?);
    let mut seen = 0;
    let known = &["GROUP", "DELAY", "BACKOFF", "DEAD", "KEEP", "REASON", "FULL"];
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "GROUP" => nack.group = group(words)?,
            "DELAY" => nack.delay = Some(words.long_millis("DELAY", 0)?),
            // To refuse a long reason would leave the message leased.
            "REASON" => nack.reason.0 = Some(cut_text(&words.next()?, REASON_BYTES_MAX)),
            "KEEP" => nack.keep = true,
            "BACKOFF" => nack.backoff.0 = Some(()),
            "FULL" => nack.full.0 = Some(()),
            _ => nack.dead = true,
        }
    }
    if nack.dead && nack.keep {
        return Err(words.syntax("DEAD and KEEP exclude each other"));
    }
    if nack.backoff.is_some() && (nack.dead || nack.keep || nack.delay.is_some()) {
        return Err(
            words.syntax("BACKOFF chooses the delay after a failure, so it excludes DELAY, KEEP and DEAD")
        );
    }
    // A dead letter has no delay.
    nack.delay = nack.delay.filter(|_| !nack.dead);
    op(Op::Nack(nack.into()))
}

pub(super) fn extend(words: &mut Words<'_>) -> Parsed {
    let topic = words.topic()?;
    let receipt = receipt(&words.next()?)?;
    let mut extend = Extend { topic, is_alone: Added(None), group: None, receipt, lease: 0 };
    let mut seen = 0;
    while let Some(option) = words.option(&["GROUP", "LEASE", "ALONE", "SHARED"], &mut seen)? {
        match option {
            "GROUP" => extend.group = group(words)?,
            "LEASE" => extend.lease = words.millis("LEASE", 1)?,
            _ if extend.is_alone.is_some() => return Err(words.syntax("ALONE and SHARED exclude each other")),
            _ => extend.is_alone.0 = Some(option == "ALONE"),
        }
    }
    if extend.lease == 0 {
        return Err(words.syntax("LEASE is missing"));
    }
    op(Op::Extend(extend))
}

pub(super) fn subscribe(words: &mut Words<'_>) -> Parsed {
    let mut sub = Sub::new(words.topic()?, PREFETCH);
    let mut seen = 0;
    let known = &["GROUP", "PREFETCH", "LEASE", "FULL", "WORKER", "ISOLATE"];
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "GROUP" => sub.group = group(words)?,
            "FULL" => sub.full.0 = Some(()),
            "ISOLATE" => sub.isolates = true,
            "WORKER" => sub.worker = worker(words)?,
            "PREFETCH" => sub.prefetch = words.count("PREFETCH", PREFETCH_MAX)?,
            _ => sub.lease = Some(words.millis("LEASE", 1)?),
        }
    }
    if sub.isolates && sub.full.is_none() {
        return Err(words.syntax(ISOLATE_NEEDS_FULL));
    }
    op(Op::Sub(sub))
}

pub(super) fn serve(words: &mut Words<'_>) -> Parsed {
    let (topic, worker) = (words.topic()?, words.next()?);
    check_name(&worker, "worker", WORKER_NAME_MAX)?;
    let slots = u32::try_from(words.number("slots", 0, u32::MAX.into())?).unwrap_or(u32::MAX);
    op(Op::Serve(Serve { topic, group: only_group(words)?, worker, slots }.into()))
}

pub(super) fn workers(words: &mut Words<'_>) -> Parsed {
    op(Op::WorkersPage(match list_options(words, TOPICS_COUNT, TOPICS_COUNT_MAX)? {
        ListOptions::EachShard(pattern, count) => {
            ListPage { cursor: ListCursor::default(), pattern, count }.into()
        }
        ListOptions::Page(page) => page,
    }))
}

pub(super) fn unsubscribe(words: &mut Words<'_>) -> Parsed {
    op(Op::Unsub(Group { topic: words.topic()?, group: only_group(words)? }))
}

pub(super) fn group_add(words: &mut Words<'_>) -> Parsed {
    let mut add = GroupAdd { topic: words.topic()?, group: group(words)?, from_start: false };
    let mut seen = 0;
    while words.option(&["FROM"], &mut seen)?.is_some() {
        let place = words.next()?;
        add.from_start = place.eq_ignore_ascii_case(b"START");
        if !add.from_start && !place.eq_ignore_ascii_case(b"NOW") {
            return Err(words.syntax("FROM needs START or NOW"));
        }
    }
    op(Op::GroupAdd(add))
}

pub(super) fn group_del(words: &mut Words<'_>) -> Parsed {
    op(Op::GroupDel(Group { topic: words.topic()?, group: group(words)? }))
}

pub(super) fn queue_set(words: &mut Words<'_>) -> Parsed {
    let mut set = QSet { topic: words.topic()?, ..QSet::default() };
    let known = &[
        "LEASE",
        "MAXDELIVER",
        "BACKOFF",
        "DLQ",
        "DEDUP",
        "MAXLEN",
        "KEYLIMIT",
        "RATE",
        "MAXLEASED",
        "ONEXPIRY",
        "TENANT",
        "RESET",
        "HISTORY",
        "ATLEAST",
        "MAXCRASHES",
        "DEADTTL",
    ];
    let (mut tenant, mut resets, mut max_len, mut seen) = (None, false, None, 0);
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "LEASE" => set.lease = Some(words.millis("LEASE", 1)?),
            "BACKOFF" => set.backoff = Some(backoff(words)?),
            "DLQ" => set.dlq = Some(dead_letter_topic(words, &set.topic)?),
            "DEDUP" => set.dedup = Some(words.long_millis("DEDUP", 1)?),
            "MAXLEN" if jobs::takes_off(words) => max_len = Some(None),
            "MAXLEN" => max_len = Some(Some(words.number("MAXLEN", 1, TOPIC_MESSAGES_MAX as u64)?)),
            "TENANT" => tenant = Some(tenants::name_or_all(words)?),
            "HISTORY" => set.history.0 = Some(history::limits(words)?),
            "ATLEAST" => set.at_least.0 = Some(()),
            "MAXCRASHES" => set.max_crashes.0 = Some(jobs::max_crashes(words)?),
            "DEADTTL" if jobs::takes_off(words) => set.dead_ttl.0 = Some(None),
            "DEADTTL" => set.dead_ttl.0 = Some(Some(words.long_millis("DEADTTL", 1)?)),
            "RESET" => resets = true,
            "RATE" => set.throttle.0.get_or_insert_default().rate = Some(jobs::rate(words)?),
            "MAXLEASED" => {
                set.throttle.0.get_or_insert_default().max_leased = Some(jobs::limit(words, option)?)
            }
            "ONEXPIRY" => set.on_expiry.0 = Some(jobs::on_expiry(words)?),
            "KEYLIMIT" => set.key_limit = Some(words.count("KEYLIMIT", PREFETCH_MAX)?),
            _ => set.max_deliver = Some(words.count("MAXDELIVER", MAX_DELIVER * 1024)?),
        }
    }
    if let Some(tenant) = tenant {
        return tenants::set(words, set, tenant, resets, max_len);
    }
    if resets {
        return Err(words.syntax("RESET needs TENANT"));
    }
    if set.at_least.is_some() && *set.history == Some(None) {
        return Err(words.syntax("ATLEAST only raises times, so it excludes HISTORY OFF"));
    }
    set.max_len = max_len.map(|max| max.unwrap_or(TOPIC_MESSAGES_MAX as u64));
    op(Op::QSet(set.into()))
}

/// Reads the delays of QSET BACKOFF: all numbers that follow.
fn backoff(words: &mut Words<'_>) -> Result<Vec<u64>, Failure> {
    let mut delays = vec![words.long_millis("BACKOFF", 0)?];
    while words
        .rest
        .first()
        .is_some_and(|word| integer(word).is_some() || word.first().is_some_and(u8::is_ascii_digit))
    {
        delays.push(words.long_millis("BACKOFF", 0)?);
    }
    if delays.len() > BACKOFF_MAX {
        let text = format!("{} delays exceed the limit of {BACKOFF_MAX}; the last one repeats", delays.len());
        return Err(failure(Code::TooBig, text));
    }
    Ok(delays)
}

/// Parses the option DLQ of QSET, which names the topic for the dead letters of `topic`. Returns an
/// error if this is `topic` itself, or if `topic` itself holds dead letters.
fn dead_letter_topic(words: &mut Words<'_>, topic: &Bytes) -> Result<Bytes, Failure> {
    if topic.ends_with(DEAD_LETTERS) {
        let text =
            "a topic for dead letters has no DLQ; set the DLQ of the topic that the messages come from";
        return Err(failure(Code::Err, text));
    }
    let dlq = words.topic()?;
    if dlq == *topic {
        return Err(failure(Code::Err, "a topic cannot be its own DLQ; name another topic"));
    }
    Ok(dlq)
}

pub(super) fn queue_info(words: &mut Words<'_>) -> Parsed {
    op(Op::QInfo(words.topic()?))
}

pub(super) fn queue_list(words: &mut Words<'_>) -> Parsed {
    op(match list_options(words, TOPICS_COUNT, TOPICS_COUNT_MAX)? {
        ListOptions::EachShard(pattern, count) => Op::ListTopics(ListTopics { pattern, count }),
        ListOptions::Page(page) => Op::TopicsPage(page),
    })
}

pub(super) fn queue_stats(words: &mut Words<'_>) -> Parsed {
    op(match list_options(words, TOPICS_COUNT, TOPICS_COUNT_MAX)? {
        ListOptions::EachShard(pattern, count) => Op::TopicStats(ListTopics { pattern, count }),
        ListOptions::Page(page) => Op::TopicStatsPage(page),
    })
}

pub(super) fn queue_leases(words: &mut Words<'_>) -> Parsed {
    let (mut list, mut seen) = (ListLeases { topic: words.topic()?, from: 0, count: LEASES_COUNT }, 0);
    while let Some(option) = words.option(&["FROM", "COUNT"], &mut seen)? {
        match option {
            "FROM" => list.from = words.number("FROM", 0, i64::MAX.cast_unsigned())?,
            _ => list.count = words.count("COUNT", LEASES_COUNT_MAX)?,
        }
    }
    op(Op::ListLeases(list))
}

pub(super) fn redrive(words: &mut Words<'_>) -> Parsed {
    op(Op::Redrive(words.topic()?))
}

pub(super) fn purge(words: &mut Words<'_>) -> Parsed {
    op(Op::Purge(words.topic()?))
}

pub(super) fn queue_del(words: &mut Words<'_>) -> Parsed {
    op(Op::QDel(words.topic()?))
}
