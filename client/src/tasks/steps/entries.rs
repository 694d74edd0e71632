//! The entries of one job in the memory of a worker.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::decode::{Fields, bytes, number, optional, small_number};
use crate::error::Error;

/// The entry of a child has room for a reason.
pub(crate) const CHILD_BYTES_MIN: usize = 256;

/// Each kind has its own names. A sleep is a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Step,
    Signal,
    Child,
    Receive,
    /// A message, or a kind of a later release. No call has its name.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Open,
    Done,
    /// A child has failed, or a wait has timed out.
    Failed,
    /// A receive has closed the inbox, or has found it closed.
    InboxClosed,
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) kind: Kind,
    pub(crate) state: State,
    pub(crate) value: Option<Bytes>,
    /// Of a child, and otherwise 0.
    pub(crate) id: u64,
    /// Only of a child that is done without a value.
    pub(crate) topic: Option<Bytes>,
    /// Only of a child that was published at level 9 or later.
    pub(crate) body_crc: Option<u32>,
}

impl Entry {
    /// Reads a row of QSTEPS or QWAIT. Also returns its name.
    pub(crate) fn decode(row: Reply) -> Result<(String, Self), Error> {
        let mut fields = Fields::of(row)?;
        let name = match fields.take("label") {
            Reply::Nil => fields.take("name"),
            label => label,
        };
        let mut entry = Self {
            kind: match &bytes(fields.take("kind"))?[..] {
                b"step" => Kind::Step,
                b"signal" | b"sleep" => Kind::Signal,
                b"child" => Kind::Child,
                b"receive" => Kind::Receive,
                _ => Kind::Other,
            },
            state: match &bytes(fields.take("state"))?[..] {
                b"open" => State::Open,
                b"done" => State::Done,
                _ if fields.take("closed") == Reply::Int(1) => State::InboxClosed,
                _ => State::Failed,
            },
            // Without a copy, a cached value would keep the whole read buffer in memory.
            value: optional(fields.take("value"), bytes)?.map(|value| Bytes::copy_from_slice(&value)),
            id: optional(fields.take("id"), number)?.unwrap_or(0),
            topic: None,
            body_crc: optional(fields.take("body_crc"), small_number)?,
        };
        if entry.state == State::Done && entry.value.is_none() {
            entry.topic = optional(fields.take("topic"), bytes)?.map(|topic| Bytes::copy_from_slice(&topic));
        }
        Ok((String::from_utf8_lossy(&bytes(name)?).into_owned(), entry))
    }

    /// What the cluster counts for the value toward the limit of its job.
    fn counted_bytes(&self) -> usize {
        let bytes = self.value.as_ref().map_or(0, Bytes::len);
        match self.kind {
            Kind::Child => bytes.max(CHILD_BYTES_MIN),
            // The value of a message may have moved to a receive meanwhile.
            Kind::Other => 0,
            _ => bytes,
        }
    }
}

#[derive(Default)]
pub(crate) struct Entries {
    by_kind: [HashMap<String, Entry>; Kind::Other as usize + 1],
    counted_bytes: usize,
}

impl Entries {
    pub(crate) fn insert(&mut self, name: String, entry: Entry) {
        let name_bytes = name.len();
        self.counted_bytes += name_bytes + entry.counted_bytes();
        if let Some(earlier) = self.by_kind[entry.kind as usize].insert(name, entry) {
            self.counted_bytes -= name_bytes + earlier.counted_bytes();
        }
    }

    pub(crate) fn get(&self, kind: Kind, name: &str) -> Option<&Entry> {
        self.by_kind[kind as usize].get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.by_kind.iter().flatten()
    }

    pub(crate) fn count(&self) -> usize {
        self.by_kind.iter().map(HashMap::len).sum()
    }

    pub(crate) fn counted_bytes(&self) -> usize {
        self.counted_bytes
    }
}
