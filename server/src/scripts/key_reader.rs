//! Collects the values of a script's keys, which may need several replies.
//!
//! Invariant: all values are those of the moment of the last read. That read watches the large
//! values of earlier replies, and reads the small ones again. So a busy counter beside large values
//! causes no repetition.

use bytes::Bytes;
use quorate_protocol::limits::{MANY_MAX, VALUE_MAX, VALUES_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};

use super::hash_parts::WantedFields;
use super::key_values::{KeyValue, KeyValues, VALUES_BYTES_MAX, too_large};
use crate::memory::has_room_for;

/// All small values leave room in a reply for one of any size, so each read makes progress.
const SMALL_BYTES_MAX: usize = (VALUES_MAX - VALUE_MAX) / MANY_MAX / 2;
/// How often the reads begin again because a large value has changed.
const RESTARTS_MAX: usize = 16;

pub(super) enum Progress {
    Complete(KeyValues),
    /// This command reads the next part.
    Next(Op),
}

pub(super) struct KeyReader {
    /// The keys of the present read.
    requested: Vec<Bytes>,
    fields: WantedFields,
    kept: Vec<(Bytes, KeyValue)>,
    restarts: usize,
}

impl KeyReader {
    /// The caller sends the first read: `request`, or one of all `keys` if `fields` is empty.
    pub(super) fn new(keys: Vec<Bytes>, fields: WantedFields) -> Self {
        Self { requested: keys, fields, kept: Vec::new(), restarts: 0 }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.kept.iter().map(|(_, read)| read.bytes()).sum()
    }

    pub(super) fn receive(&mut self, reply: Reply, wall_ms: u64) -> Result<Progress, Reply> {
        let replies = match reply {
            Reply::Array(replies) => replies,
            Reply::Nil => return self.restart(),
            error => return Err(error),
        };
        let is_fatal = |reply: &&Reply| reply.failure().is_some_and(|failure| failure.code != Code::TooBig);
        if let Some(error) = replies.iter().find(is_fatal) {
            return Err(error.clone());
        }
        let mut values = KeyValues::new(&self.requested, &replies, wall_ms);
        for (key, read) in &mut values.by_key {
            if let Some(part) = &mut read.part {
                part.read_names = self.fields.names(key);
            }
        }
        if !self.kept.is_empty() {
            check_size(self.held_bytes() + values.by_key.values().map(KeyValue::bytes).sum::<usize>())?;
        }
        if values.by_key.len() == self.requested.len() {
            values.by_key.extend(self.kept.drain(..));
            return Ok(Progress::Complete(values));
        }
        for (key, read) in values.by_key.into_iter().filter(|(_, read)| read.bytes() > SMALL_BYTES_MAX) {
            self.requested.retain(|other| *other != key);
            self.kept.push((key, read));
        }
        Ok(Progress::Next(self.request()))
    }

    fn restart(&mut self) -> Result<Progress, Reply> {
        self.restarts += 1;
        if self.restarts > RESTARTS_MAX {
            return Err(Reply::error(
                Code::TryAgain,
                "other clients change the keys of this script too often",
            ));
        }
        self.requested.extend(self.kept.drain(..).map(|(key, _)| key));
        Ok(Progress::Next(self.request()))
    }

    pub(super) fn request(&self) -> Op {
        let mut op = Op::read_for_scripts(&self.requested);
        if let Op::Multi(multi) = &mut op {
            multi.watched = self.kept.iter().map(|(key, read)| (key.clone(), read.version)).collect();
            self.fields.extend_read(&mut multi.commands.0);
        }
        op
    }
}

fn check_size(bytes: usize) -> Result<(), Reply> {
    if bytes > VALUES_BYTES_MAX {
        return Err(too_large());
    }
    // The script works on a copy of the values.
    if !has_room_for(bytes + VALUES_MAX) {
        let text =
            "this node has too little memory for the keys of the script; delete data, or use another node";
        return Err(Reply::error(Code::Oom, text));
    }
    Ok(())
}
