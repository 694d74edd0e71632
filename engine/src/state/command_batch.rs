//! The contents of a log entry: its feature level, the shard time, which is the clock for all
//! deadlines of the shard, and the commands that the leader proposed together.
//!
//! Invariant: a node stops when it reads a log entry in a format that it does not know. If the node
//! skipped the entry, then its state would differ from that of the other replicas.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Principal, Work};
use quorate_protocol::wire::{Malformed, Wire};

use crate::state::outcome::Requester;

/// A command in the log. The leader writes it from a `SharedWork`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logged<W = Work> {
    /// The sender of the command, to which the reply goes.
    pub requester: Requester,
    /// The user on whose behalf the command runs.
    pub principal: Principal,
    pub work: W,
}

impl<W: Wire> Wire for Logged<W> {
    fn put(&self, out: &mut Vec<u8>) {
        self.requester.put(out);
        self.principal.put(out);
        self.work.put(out);
    }

    #[inline]
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self { requester: Wire::take(input)?, principal: Wire::take(input)?, work: Wire::take(input)? })
    }
}

/// The decoded contents of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The level by whose rules the entry is applied. It never falls along a log.
    pub level: FeatureLevel,
    /// The shard time at which the leader proposed the entry, in milliseconds. The deadlines of
    /// keys, locks and messages are compared with it.
    pub stamp: u64,
    /// The commands, in the order in which they are applied. An entry without commands only
    /// advances shard time, so that deadlines pass.
    pub commands: Vec<Logged>,
}

impl Batch {
    /// Begins to encode a log entry. The caller appends the commands with `Wire::put`, and then
    /// passes the number of commands to `finish`. `bytes` is the expected size of all commands. A
    /// good estimate matters, because messages and values share the memory of their log entry.
    #[must_use]
    pub fn begin(level: FeatureLevel, stamp: u64, bytes: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(32 + bytes);
        u8::try_from(level.0).expect("there are few levels").put(&mut out);
        stamp.put(&mut out);
        0u32.put(&mut out);
        out
    }

    /// Completes an entry that `begin` has begun: writes the number of commands into its header.
    pub fn finish(entry: &mut [u8], commands: u32) {
        entry[9..13].copy_from_slice(&commands.to_le_bytes());
    }

    /// Decodes a log entry.
    ///
    /// # Errors
    /// If the level of the entry is unknown, or the bytes are malformed.
    pub fn read(data: Bytes) -> Result<Self, Malformed> {
        let mut reader = BatchReader::new(data)?;
        let commands = (0..reader.remaining).map(|_| reader.next_command()).collect::<Result<_, _>>()?;
        Ok(Self { level: reader.level, stamp: reader.stamp, commands })
    }

    /// Returns the commands, each with its offset in the entry. The index of the entry and the
    /// offset together are the log position of the command. Offset 0 belongs to the removal of
    /// expired keys and leases, which happens before the first command. So the offsets of the
    /// commands begin with 1. A transaction takes one offset for each of its commands.
    pub fn placed(self) -> impl Iterator<Item = (u32, Logged)> {
        let mut next = 1;
        self.commands.into_iter().map(move |logged| {
            let offset = next;
            next += offsets_of(&logged.work);
            (offset, logged)
        })
    }

    /// Checks that `read` can decode a log entry, without keeping its commands.
    ///
    /// # Errors
    /// As for `read`.
    pub fn check(data: Bytes) -> Result<(), Malformed> {
        let mut reader = BatchReader::new(data)?;
        (0..reader.remaining).try_for_each(|_| reader.next_command().map(drop))
    }

    /// Reads the feature level of an encoded entry. `None` for an entry without data.
    #[must_use]
    pub fn level_of(data: &Bytes) -> Option<FeatureLevel> {
        data.first().map(|level| FeatureLevel(u16::from(*level)))
    }

    /// Reads the shard time of an encoded entry, without decoding its commands.
    #[must_use]
    pub fn stamp_of(data: &Bytes) -> Option<u64> {
        let stamp = data.get(1..9)?;
        Some(u64::from_le_bytes(stamp.try_into().expect("eight bytes")))
    }
}

/// Decodes a log entry command by command. A command is then still in the processor's cache when it
/// is applied.
pub(crate) struct BatchReader {
    pub level: FeatureLevel,
    /// See `Batch::stamp`.
    pub stamp: u64,
    /// The number of commands that `next_command` has not returned yet.
    pub remaining: usize,
    decoded: alloc::vec::IntoIter<Logged>,
    input: Bytes,
}

impl BatchReader {
    pub(crate) fn new(mut input: Bytes) -> Result<Self, Malformed> {
        let level = FeatureLevel(u8::take(&mut input)?.into());
        if !level.is_supported() {
            return Err(Malformed("unknown feature level of a log entry"));
        }
        let (stamp, count) = <(u64, u32)>::take(&mut input)?;
        let reader = Self { level, stamp, remaining: count as usize, decoded: Vec::new().into_iter(), input };
        reader.check_end().map(|()| reader)
    }

    /// Decodes all commands of a new reader, and keeps them for `next_command`.
    pub(crate) fn decode_ahead(&mut self) -> Result<&[Logged], Malformed> {
        let mut commands = Vec::with_capacity(self.remaining.min(self.input.len()));
        while self.remaining > 0 {
            commands.push(self.next_command()?);
        }
        self.remaining = commands.len();
        self.decoded = commands.into_iter();
        Ok(self.decoded.as_slice())
    }

    /// Returns the command of a new reader, if it has exactly one.
    pub(crate) fn only_command(&mut self) -> Result<Option<&Logged>, Malformed> {
        if self.remaining != 1 {
            return Ok(None);
        }
        if self.decoded.as_slice().is_empty() {
            self.decode_ahead()?;
        }
        Ok(self.decoded.as_slice().first())
    }

    /// Returns the next command. `remaining` must be above 0.
    pub(crate) fn next_command(&mut self) -> Result<Logged, Malformed> {
        if let Some(command) = self.decoded.next() {
            self.remaining -= 1;
            return Ok(command);
        }
        let command = Logged::take(&mut self.input);
        self.remaining -= 1;
        if command.is_ok() {
            self.check_end()?;
        }
        command
    }

    fn check_end(&self) -> Result<(), Malformed> {
        let has_excess = self.remaining == 0 && !self.input.is_empty();
        if has_excess { Err(Malformed("unexpected bytes after a log entry")) } else { Ok(()) }
    }
}

/// The number of log positions that a command takes. A transaction takes one for each of its
/// commands.
#[must_use]
pub fn offsets_of(work: &Work) -> u32 {
    match work {
        Work::Op(Op::Multi(multi)) => {
            u32::try_from(multi.commands.0.len()).expect("a transaction has few commands").max(1)
        }
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::id::{ConnId, NodeId};

    #[test]
    fn an_entry_is_decoded_as_it_was_encoded() {
        let requester =
            Requester { conn: ConnId { node: NodeId(1), ..ConnId::default() }, request: 9, client: None };
        let logged = Logged { requester, principal: Principal::Anonymous, work: Work::OpenClient };
        let mut entry = Batch::begin(FeatureLevel::FIRST, 77, 0);
        logged.put(&mut entry);
        logged.put(&mut entry);
        Batch::finish(&mut entry, 2);
        let data = Bytes::from(entry);
        assert_eq!(Batch::stamp_of(&data), Some(77));
        assert_eq!(
            Batch::read(data.clone()),
            Ok(Batch { level: FeatureLevel::FIRST, stamp: 77, commands: [logged.clone(), logged].into() })
        );
        let mut newer = data.to_vec();
        newer[0] = u8::try_from(FeatureLevel::NEWEST.0 + 1).unwrap();
        assert!(Batch::read(newer.into()).is_err());
    }
}
