//! Check of expiry: a key does not expire before its deadline, does not reappear after it has
//! expired, and is deleted by the end of the run.
//!
//! The guarantee is in docs/reference/commands/keys.md.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::op::{Expiry, Op};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Record};

/// Checks all reads of keys that have a time to live. Each of these keys was written only once.
pub fn check(history: &History, auditor: usize) -> CheckResult {
    let mut set: BTreeMap<&Bytes, (&Record, u64)> = BTreeMap::new();
    for record in history.records() {
        if let Op::Set(op) = &record.op
            && let Expiry::After(ms) = op.expiry
        {
            set.insert(&op.key, (record, ms));
        }
    }
    let evicted: BTreeSet<&Bytes> = history.evictions.iter().flat_map(|record| record.op.keys()).collect();
    // For each key, the earliest read that did not find the key although its SET had succeeded
    // before. So the key had expired, and no later read may find it.
    let mut expired: BTreeMap<&Bytes, &Record> = BTreeMap::new();
    for record in history.records() {
        let (Op::Get(key) | Op::Ttl(quorate_protocol::op::Ttl { key, .. })) = &record.op else { continue };
        let is_gone = matches!(record.reply(), Some(Reply::Nil | Reply::Int(-2)));
        let was_there =
            set.get(key).is_some_and(|(writer, _)| writer.succeeded() && writer.ended < record.invoked);
        if is_gone && was_there {
            let first = expired.entry(key).or_insert(record);
            if record.ended < first.ended {
                *first = record;
            }
        }
    }
    for record in history.records() {
        if record.client == auditor
            && matches!(record.op, Op::Exists(_))
            && !matches!(record.reply(), None | Some(Reply::Int(0)))
        {
            return Err(format!("keys exist after their deadlines: {:?}", record.reply()));
        }
        let (Op::Get(key) | Op::Ttl(quorate_protocol::op::Ttl { key, .. })) = &record.op else { continue };
        let Some(&(writer, ms)) = set.get(key).filter(|_| !evicted.contains(key)) else { continue };
        let shows = matches!(record.reply(), Some(Reply::Bulk(_)))
            || matches!(record.reply(), Some(Reply::Int(left)) if *left >= 0);
        if let Some(earlier) = expired.get(key).filter(|earlier| shows && earlier.ended < record.invoked) {
            return Err(format!("{}, although before {}", record.describe(), earlier.describe()));
        }
        let certain = writer.succeeded() && writer.ended < record.invoked;
        let flushed = |flush: &&Record| {
            flush.op == Op::FlushDb && flush.invoked <= record.ended && flush.ended >= writer.invoked
        };
        let early = certain
            && !history.records().iter().any(|other| flushed(&other))
            && record.ended < history.rates.earliest_end(writer.invoked, ms);
        let impossible = match (&record.op, record.reply()) {
            (Op::Get(_), Some(Reply::Nil)) | (Op::Ttl(_), Some(Reply::Int(-2))) => early,
            (Op::Ttl(_), Some(Reply::Int(left))) => u64::try_from(*left).map_or(true, |left| left > ms),
            _ => false,
        };
        if impossible {
            return Err(format!("{}, although {}", record.describe(), writer.describe()));
        }
    }
    Ok(())
}
