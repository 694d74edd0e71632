//! Writes the messages of a fetched snapshot to files, and loads them.
//!
//! They arrive as one sequence of chunks. In a single file, no deletion would free any space until
//! all other messages had been copied. So they are cut into files of the usual size.

use alloc::collections::VecDeque;
use alloc::vec;
use core::ops::Range;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::snapshot_chunks::MessageChunks;
use quorate_protocol::wire::Malformed;

use super::file_queue::{FileQueue, Synced};
use super::message_files::MessageFiles;
use crate::journal::{File, Io};
use crate::state::State;
use crate::state::queues::{FileNumber, MappedChunk};

/// A very large snapshot gets longer files, because each one takes a sync and a mapping.
const FILES_MAX: u64 = 1024;

struct FetchedFile {
    number: FileNumber,
    /// Its part of the sequence.
    range: Range<u64>,
    /// The chunks that are not loaded yet. `None` until the file is mapped.
    chunks: Option<MessageChunks>,
}

pub(super) struct FetchedMessages {
    shard: ShardId,
    length: u64,
    /// The files that are not loaded yet, in their order.
    files: VecDeque<FetchedFile>,
}

impl FetchedMessages {
    /// Plans the files for the chunks that `state` lacks.
    pub(super) fn new(shard: ShardId, state: &State, message_files: &mut MessageFiles) -> Self {
        let length: u64 = state.queues.store().missing_lengths().sum();
        let file_bytes = message_files.usual_file_bytes().max(length / FILES_MAX);
        let mut files = VecDeque::new();
        let mut range = 0..0;
        for chunk_bytes in state.queues.store().missing_lengths() {
            range.end += chunk_bytes;
            if range.end - range.start >= file_bytes || range.end == length {
                let number = message_files.add_fetched();
                files.push_back(FetchedFile { number, range: range.clone(), chunks: None });
                range.start = range.end;
            }
        }
        Self { shard, length, files }
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    /// Writes the next bytes of the sequence, and syncs each file that they complete.
    pub(super) fn write(
        &self,
        mut at: u64,
        mut rest: Bytes,
        message_files: &mut MessageFiles,
        queue: &mut FileQueue,
    ) {
        let first = self.files.partition_point(|file| file.range.end <= at);
        for FetchedFile { number, range, .. } in self.files.range(first..) {
            if rest.is_empty() {
                return;
            }
            let bytes = rest.split_to(rest.len().min(usize::try_from(range.end - at).unwrap_or(usize::MAX)));
            message_files.add_length(*number, bytes.len());
            let offset = at - range.start;
            at += bytes.len() as u64;
            let file = File::Messages(self.shard, *number);
            let write = Io::Write { file, offset, bytes };
            if at < range.end {
                queue.push(write);
            } else {
                queue.push_sync(Synced::Messages(*number), vec![write, Io::Sync { file }]);
            }
        }
    }

    pub(super) fn has_file(&self, number: FileNumber) -> bool {
        self.files.iter().any(|file| file.number == number)
    }

    pub(super) fn set_mapping(&mut self, number: FileNumber, bytes: &Bytes) {
        let Some(file) = self.files.iter_mut().find(|file| file.number == number) else { return };
        // A reused file may end with old chunks, which would be loaded out of their order.
        let length = usize::try_from(file.range.end - file.range.start).unwrap_or(usize::MAX);
        file.chunks = Some(MessageChunks::new(self.shard, bytes.slice(..length.min(bytes.len()))));
    }

    pub(super) fn has_data_to_load(&self) -> bool {
        self.files.front().is_some_and(|file| file.chunks.is_some())
    }

    /// Loads chunks until `budget` is used up. Returns true when all are loaded.
    pub(super) fn load(&mut self, state: &mut State, budget: &mut usize) -> Result<bool, Malformed> {
        while let Some(file) = self.files.front_mut() {
            let Some(chunks) = file.chunks.as_mut().filter(|_| *budget > 0) else { return Ok(false) };
            if let Some(chunk) = chunks.next() {
                *budget = budget.saturating_sub(chunk.payload.len());
                state.queues.load_chunk(MappedChunk::new(file.number, chunk))?;
            } else {
                self.files.pop_front();
            }
        }
        if state.queues.store().lacks_chunks() { Err(Malformed("messages are missing")) } else { Ok(true) }
    }
}
