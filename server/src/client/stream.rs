//! The bytes that a connection gets from its client, and those that it returns.

use std::io;

use bytes::BytesMut;
use quorate_engine::effect::InputEnd;
use quorate_protocol::limits::VALUE_MAX;

use crate::memory::reply_window_bytes;
pub(super) use crate::os::sockets::ReadResult;

/// The usual size of one read. A pipeline of 64 short messages fits in it: requests that are read
/// together need fewer log entries.
pub(super) const READ_BYTES: usize = 64 << 10;
const CONGESTION_BYTES: usize = VALUE_MAX;

/// A socket, or two buffers in a test. No method waits.
pub(super) trait Stream {
    /// Reads once, as much as fits into the free space of `buffer`.
    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<ReadResult>;

    /// The size of the input that has arrived and was not read. With TLS, an upper bound.
    fn unread_bytes(&self) -> u64;

    /// Says whether the client has ended the connection behind the input that is being read.
    fn input_end(&mut self) -> Option<InputEnd>;

    /// Returns the write buffer. The caller may only append to it.
    fn output(&mut self) -> &mut Vec<u8>;

    /// Writes as much output as the client accepts. Returns true if it has accepted any.
    fn flush(&mut self) -> io::Result<bool>;

    /// Frees the unwritten output of a connection that ends without it.
    fn discard_output(&mut self);

    /// Returns true if the client has read or sent anything that the connection has not noticed.
    fn probe_client(&mut self) -> bool;

    fn held_bytes(&self) -> usize;

    fn unwritten_bytes(&self) -> usize;

    /// Returns true if so much output is unwritten that no further request may be answered.
    fn is_congested(&self) -> bool {
        self.unwritten_bytes() >= reply_window_bytes(CONGESTION_BYTES)
    }
}
