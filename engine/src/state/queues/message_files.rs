//! Moves older messages between memory and message files. `shard/message_files.rs` decides when.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::id::ShardId;

use super::{FileNumber, MappedChunk, Queues};

impl Queues {
    /// The approximate memory of the messages that are not in files, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.messages.memory_bytes()
    }

    /// Returns true while a snapshot still has to read the messages in memory. Until it has done
    /// so, messages must not move between memory and files.
    #[must_use]
    pub fn is_walking(&self) -> bool {
        self.messages.is_walking()
    }

    /// Moves the oldest messages in memory to a new chunk. Returns the bytes that the caller must
    /// write to `file` at `offset`, or `None` if no messages are in memory.
    pub fn move_to_chunk(&mut self, shard: ShardId, file: FileNumber, offset: u64) -> Option<Bytes> {
        self.messages.move_to_chunk(shard, file, offset)
    }

    /// Lets the chunks of a new file refer to its mapping, which frees their buffers.
    ///
    /// # Panics
    /// If the mapping ends before one of the chunks.
    pub fn use_mapping(&mut self, file: FileNumber, bytes: &Bytes) {
        self.messages.use_mapping(file, bytes);
    }

    /// Moves some messages from a message file back to memory, so that the file can be removed
    /// later. Does this only if `has_garbage`, and returns false otherwise.
    pub fn reclaim(&mut self, garbage_max: u64) -> bool {
        let has_garbage = self.messages.has_garbage(garbage_max);
        if has_garbage {
            self.messages.reclaim();
        }
        has_garbage
    }

    /// Returns true if deleted messages use so much space in message files that `reclaim` would
    /// move messages.
    #[must_use]
    pub fn has_garbage(&self, garbage_max: u64) -> bool {
        self.messages.has_garbage(garbage_max)
    }

    /// Returns true if the loaded snapshot refers to chunks (parts of message files) that are not
    /// loaded yet.
    #[must_use]
    pub fn lacks_chunks(&self) -> bool {
        self.messages.lacks_chunks()
    }

    /// The message files that contain messages of this shard which are not deleted.
    pub fn files(&self) -> impl Iterator<Item = FileNumber> {
        self.messages.files()
    }

    /// All chunks (parts of message files), in the order of their messages.
    #[must_use]
    pub fn chunks(&self) -> Vec<MappedChunk> {
        self.messages.chunks().cloned().collect()
    }

    /// The length of all chunks (parts of message files) to which the loaded snapshot refers and
    /// that are not loaded yet, in bytes.
    #[must_use]
    pub fn missing_bytes(&self) -> u64 {
        self.messages.missing_bytes()
    }

    /// The highest number of a file from which a message was read; 0 if there is none.
    #[must_use]
    pub fn newest_read_file(&self) -> FileNumber {
        self.messages.newest_read_file()
    }

    /// Returns the parts of message files that consumers will probably read next.
    pub fn take_read_ahead(&mut self) -> Vec<Bytes> {
        self.messages.take_read_ahead()
    }

    /// Returns the message file in which a read has found wrong data, if there is one. Each damage
    /// is reported only once.
    pub fn take_damage(&mut self) -> Option<FileNumber> {
        self.messages.take_damage()
    }
}
