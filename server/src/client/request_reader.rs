//! Stores the input of a connection, and divides it into requests.
//!
//! Invariants:
//! - An idle connection has no read buffer.
//! - The arguments of a request refer to the read buffer and keep the whole buffer in memory. They
//!   are copied if the buffer is large and has at least twice the size of the arguments.

use std::cell::Cell;
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use quorate_protocol::before_login::Missing;
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::limits::CLIENT_ALLOWANCE;
use quorate_protocol::reply::{Code, Failure};
use quorate_protocol::resp::{ProtocolError, RequestDecoder, TextRequest, copy_args};

use super::blocks::{BLOCK_BYTES, Blocks};
use super::stream::{READ_BYTES, ReadResult, Stream};

/// If a partly decoded request has more arguments than this, they are copied, so that the buffer
/// can be freed.
const SHARED_ARGS_MAX: usize = 8;
/// If the buffer has less free space than this, and its used part cannot be freed, a new buffer is
/// allocated before the next read.
const READ_SPACE_MIN_BYTES: usize = READ_BYTES / 4;

thread_local! {
    /// An empty buffer for the next connection that reads. The connections of a thread share it,
    /// because only one of them reads at a time.
    static SPARE_BUFFER: Cell<BytesMut> = Cell::default();
}

/// Why the input is no request. The connection sends this error and closes.
pub(super) struct InvalidRequest(pub(super) Failure);

impl InvalidRequest {
    pub(super) fn new(why: impl ToString) -> Self {
        Self(Failure { code: Code::Err, text: why.to_string() })
    }
}

/// A line that cannot be split into words. It fails like a command with wrong arguments.
pub(super) struct BadLine {
    /// The command that the line begins with.
    command: Option<&'static str>,
    pub(super) failure: Failure,
}

impl BadLine {
    /// The request with which the session notes the failure, for example of a SELECT or a WATCH.
    pub(super) fn without_arguments(&self) -> TextRequest {
        TextRequest { args: vec![self.command.unwrap_or_default().into()], inline: true }
    }
}

#[derive(Default)]
pub(super) struct RequestReader {
    buffer: BytesMut,
    /// The largest length of `buffer` since it was allocated. The buffer keeps this memory after
    /// its requests were decoded.
    peak_bytes: usize,
    /// The input behind `buffer`, which was read while nothing could be decoded. Never empty.
    stored: Option<Box<Blocks>>,
    read_bytes: u64,
    text_decoder: RequestDecoder,
}

impl RequestReader {
    /// Reads once. The caller must call `shrink` before it waits for anything.
    pub(super) fn read_from(&mut self, stream: &mut impl Stream) -> io::Result<ReadResult> {
        if self.stored.is_some() {
            return self.read_ahead(stream);
        }
        self.prepare_buffer();
        let length = self.buffer.len();
        let result = stream.read(&mut self.buffer);
        self.read_bytes += (self.buffer.len() - length) as u64;
        self.peak_bytes = self.peak_bytes.max(self.buffer.len());
        result
    }

    fn prepare_buffer(&mut self) {
        if self.buffer.capacity() == 0 {
            self.buffer = SPARE_BUFFER.take();
        }
        reserve_read_space(&mut self.buffer);
    }

    /// Like `read_from`, for a connection that may not decode at present.
    pub(super) fn read_ahead(&mut self, stream: &mut impl Stream) -> io::Result<ReadResult> {
        let mut input = SPARE_BUFFER.take();
        reserve_read_space(&mut input);
        let result = stream.read(&mut input);
        if !input.is_empty() {
            self.read_bytes += input.len() as u64;
            self.stored.get_or_insert_default().push(&input);
            input.clear();
        }
        SPARE_BUFFER.set(input);
        result
    }

    /// Continues `undecoded` with a part of what was read ahead. Returns false if there is nothing.
    pub(super) fn refill(&mut self) -> bool {
        let Some(mut stored) = self.stored.take() else { return false };
        self.prepare_buffer();
        let mut space = (self.buffer.capacity() - self.buffer.len()).min(READ_BYTES);
        while space > 0 && !stored.is_empty() {
            let count = stored.first().len().min(space);
            self.buffer.extend_from_slice(&stored.first()[..count]);
            stored.remove(count);
            space -= count;
        }
        self.stored = Some(stored).filter(|stored| !stored.is_empty());
        self.peak_bytes = self.peak_bytes.max(self.buffer.len());
        true
    }

    /// Returns the length of all input that was not decoded yet.
    pub(super) fn undecoded_bytes(&self) -> usize {
        self.buffer.len() + self.stored.as_ref().map_or(0, |stored| stored.len())
    }

    /// Returns the length of all input that was ever read.
    pub(super) fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Returns the input that was not decoded yet, without what waits for `refill`.
    pub(super) fn undecoded(&self) -> &[u8] {
        &self.buffer
    }

    /// Returns true if `undecoded` begins with a new request.
    pub(super) fn is_between_requests(&self) -> bool {
        self.text_decoder.is_between()
    }

    /// See `RequestDecoder::is_interrupted`.
    pub(super) fn is_interrupted(&self) -> bool {
        self.text_decoder.is_interrupted()
    }

    /// Removes whole requests from the front of `undecoded`.
    pub(super) fn skip(&mut self, bytes: usize) {
        self.buffer.advance(bytes);
    }

    /// Removes the next request, if it is complete. `may_wait` says that the request may stay
    /// unanswered for a long time, so that it must not refer to the buffer. While a login is
    /// `missing`, the request must be small.
    pub(super) fn next_text(
        &mut self,
        may_wait: bool,
        missing: Option<Missing>,
    ) -> Result<Option<Result<TextRequest, BadLine>>, InvalidRequest> {
        let mut request = match self.text_decoder.decode(&mut self.buffer) {
            Ok(request) => request,
            Err(error @ ProtocolError::Line { command, .. }) => {
                return Ok(Some(Err(BadLine { command, failure: InvalidRequest::new(error).0 })));
            }
            Err(error) => return Err(InvalidRequest::new(error)),
        };
        if let Some(missing) = missing {
            missing.check_text(request.as_ref(), &self.text_decoder, &self.buffer).map_err(InvalidRequest)?;
        }
        if let Some(request) = &mut request {
            self.detach(&mut request.args, may_wait);
        }
        Ok(request.map(Ok))
    }

    /// See `RequestDecoder::has_unended_line`.
    pub(super) fn has_unended_line(&self) -> bool {
        self.text_decoder.has_unended_line(&self.buffer)
    }

    /// See `RequestDecoder::write_telnet_answers`.
    pub(super) fn write_telnet_answers(&mut self, output: &mut Vec<u8>) {
        self.text_decoder.write_telnet_answers(output);
    }

    /// Like `next_text`, for the binary protocol.
    pub(super) fn next_frame(
        &mut self,
        may_wait: bool,
        missing: Option<Missing>,
    ) -> Result<Option<RequestFrame>, InvalidRequest> {
        let mut request = match frame::decode(&mut self.buffer).map_err(InvalidRequest::new)? {
            None => None,
            Some(Frame::Request(request)) => Some(request),
            Some(_) => return Err(InvalidRequest::new("only request frames are accepted")),
        };
        if let Some(missing) = missing {
            missing.check_frame(request.as_ref(), &self.buffer).map_err(InvalidRequest)?;
        }
        if let Some(request) = &mut request {
            self.detach(&mut request.args, may_wait);
        }
        Ok(request)
    }

    fn detach(&self, args: &mut [Bytes], may_wait: bool) {
        let is_small_part = self.peak_bytes > CLIENT_ALLOWANCE
            && self.peak_bytes >= 2 * args.iter().map(Bytes::len).sum::<usize>();
        if may_wait || is_small_part {
            copy_args(args);
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        let stored_bytes = self.stored.as_ref().map_or(0, |stored| stored.held_bytes());
        self.peak_bytes + self.text_decoder.held() + stored_bytes.next_multiple_of(BLOCK_BYTES)
    }

    /// Drops all input.
    pub(super) fn clear(&mut self) {
        self.buffer.clear();
        self.stored = None;
        self.text_decoder = RequestDecoder::default();
        self.shrink();
    }

    /// Moves a short input that must wait out of its buffer. Otherwise each of thousands of short
    /// pipelines would keep a whole buffer, and count only its own bytes.
    pub(super) fn compact(&mut self) {
        let space = self.buffer.capacity() - self.buffer.len();
        if self.peak_bytes <= READ_BYTES / 2 && space >= READ_SPACE_MIN_BYTES {
            let input = BytesMut::from(&self.buffer[..]);
            self.buffer.advance(input.len());
            SPARE_BUFFER.set(std::mem::replace(&mut self.buffer, input));
        }
    }

    /// Gives up the buffer if it is empty, and replaces it if most of its memory is unused.
    pub(super) fn shrink(&mut self) {
        self.text_decoder.detach(SHARED_ARGS_MAX);
        let needed = self.buffer.len() + self.text_decoder.held();
        if self.peak_bytes > CLIENT_ALLOWANCE && self.peak_bytes >= 2 * needed {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.text_decoder.detach(0);
            self.peak_bytes = self.buffer.len();
        }
        if self.buffer.is_empty() {
            let buffer = std::mem::take(&mut self.buffer);
            if self.peak_bytes <= CLIENT_ALLOWANCE {
                SPARE_BUFFER.set(buffer);
            }
            self.peak_bytes = 0;
        }
    }
}

/// Returns the memory of a request with these arguments.
pub(super) fn request_bytes(args: &[Bytes]) -> usize {
    args.iter().map(|arg| 32 + arg.len()).sum()
}

/// Makes space in the buffer for the next read from the socket.
///
/// Decoded values may still refer to the buffer. Then a new buffer is allocated only when this one
/// is almost full. Otherwise each read, however short, would keep a whole buffer in memory.
fn reserve_read_space(buffer: &mut BytesMut) {
    let space = buffer.capacity() - buffer.len();
    if space < READ_BYTES && !buffer.try_reclaim(READ_BYTES) && space < READ_SPACE_MIN_BYTES {
        buffer.reserve(READ_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_data_of_short_reads_shares_buffers() {
        let (mut buffer, mut stored, mut buffers) = (BytesMut::new(), Vec::new(), 0);
        for _ in 0..10_000 {
            let before = buffer.as_ptr() as usize;
            reserve_read_space(&mut buffer);
            buffers += usize::from(buffer.as_ptr() as usize != before);
            buffer.extend_from_slice(b"$1\r\na\r\n");
            stored.push(buffer.split().freeze());
        }
        assert!(
            buffers <= 10_000 * 7 / (READ_BYTES - READ_SPACE_MIN_BYTES) + 2,
            "{buffers} buffers for 70 KB"
        );
        stored.clear();
        reserve_read_space(&mut buffer);
        assert!(buffer.capacity() >= READ_BYTES, "without stored data, the buffer has its full space");
    }
}
