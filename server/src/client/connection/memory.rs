//! The memory of a connection, and what happens when the limit of client memory is reached.
//!
//! A connection adds up the sizes of its input, a partly decoded request, the unanswered requests,
//! the data of a transaction, and the unwritten replies. The connection charges the sum to the
//! memory account of all clients (`client_memory.rs`) after each read and each write, before it
//! waits for anything. If the account is full, and no other connection must make room, the charge
//! is refused. This is what "there is no memory" means below.
//!
//! Invariants:
//! - If there is no memory for a reply, the client gets an error instead of the reply. Then the
//!   connection decodes no request until these errors are written.
//! - If there is no memory for a request, the client gets an error and the connection closes.
//! - If a client does not read its output, an error message would have to wait behind this output.
//!   So if there is no memory for push messages, or if other clients need the memory, the
//!   connection of this client closes without a message.
//! - The arguments of a request refer to the read buffer and keep the whole buffer in memory. They
//!   are copied if the buffer is large and has at least twice the size of the arguments.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::NodeCommand;
use quorate_protocol::limits::{CLIENT_ALLOWANCE, SNAPSHOT_READ};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resp::RequestDecoder;

use super::socket::SLOW_READER_TIMEOUT;
use super::{Connection, READ_BYTES, RequestClass, SPARE_READ_BUFFER, WRITE_BUFFER_BYTES, WireProtocol};
use crate::client::transaction::Transaction;
use crate::client_memory::WaitsFor;
use crate::memory::{has_room_for, is_critical};

/// The arguments of a partly decoded request refer to the read buffer. If there are more arguments
/// than this, they are copied, so that the buffer can be freed.
const SHARED_ARGS_MAX: usize = 8;
/// If the read buffer has less free space than this, and its used part cannot be freed, a new
/// buffer is allocated before the next read.
const READ_SPACE_MIN_BYTES: usize = READ_BYTES / 4;
/// If the queue of unanswered requests is empty, but has space for more than this number of
/// requests, its memory is freed.
const IDLE_QUEUE_CAPACITY: usize = 256;
/// The expected size of a reply that this node creates alone (STATUS, MEMBERS, …).
const NODE_REPLY_BYTES: usize = 16 << 10;
/// Replies up to this size count as small. A few of them are always allowed, even if the memory for
/// clients is full.
const SMALL_REPLY_BYTES: usize = 1 << 10;

impl Connection {
    pub(super) fn held_bytes(&self) -> usize {
        let script = self.script.as_ref().map_or(0, |script| script.held_bytes());
        let requests = self.unanswered_bytes + self.transaction.held_bytes() + script;
        let output = self.write_buffer.len().saturating_sub(self.refusal_bytes);
        self.read_peak_bytes + self.partial_request_bytes() + requests + output
    }

    fn partial_request_bytes(&self) -> usize {
        if let WireProtocol::Text { decoder, .. } = &self.protocol { decoder.held() } else { 0 }
    }

    pub(super) fn unwritten(&self) -> usize {
        self.write_buffer.len() - self.written
    }

    /// Returns true if there is memory for another small reply. If not, the connection decodes no
    /// request until the client has read its replies.
    pub(super) fn has_memory_for_replies(&mut self) -> bool {
        let is_little = self.unwritten() < CLIENT_ALLOWANCE / 2;
        self.is_out_of_memory =
            !is_little && !self.account.charge(self.held_bytes() + SMALL_REPLY_BYTES, &self.output_queue);
        !self.is_out_of_memory
    }

    /// Returns the reply if there is memory to store it until the client has read it. Otherwise
    /// returns an error for the client.
    pub(super) fn reply_or_refusal(&mut self, reply: Reply, class: RequestClass) -> Reply {
        let weight = reply.weight();
        // A few small replies are always allowed, even if the limit of client memory is reached.
        let is_little = class == RequestClass::Local || self.unwritten() < CLIENT_ALLOWANCE / 2;
        if weight <= SMALL_REPLY_BYTES && is_little {
            return reply;
        }
        // To take the reply, the write buffer may have to move to a larger one.
        let fits_node = has_room_for(self.write_buffer.len() + weight);
        let is_urgent = weight <= NODE_REPLY_BYTES && is_little;
        if (fits_node || is_urgent) && self.account.charge(self.held_bytes() + weight, &self.output_queue) {
            return reply;
        }
        let max = self.account.record_refusal();
        let is_harmless = matches!(class, RequestClass::Local | RequestClass::Read);
        let code = if is_harmless { Code::Busy } else { Code::InDoubt };
        // The refused reply may contain leased messages. Closing the connection ends the leases, so
        // that another client can fetch the messages.
        if class == RequestClass::Lease {
            self.close_within(SLOW_READER_TIMEOUT);
        }
        let text = format!(
            "no memory for the reply of {weight} bytes: client connections of this node use all {max} \
             bytes of client-max-memory; read replies promptly, retry later, or raise client-max-memory"
        );
        let text = if fits_node {
            text
        } else {
            format!(
                "no memory for the reply of {weight} bytes: this node has almost no memory left; use another node"
            )
        };
        // In addition to its text, the error needs about 64 bytes of memory.
        self.refusal_bytes += text.len() + 64;
        self.is_out_of_memory = true;
        Reply::error(code, text)
    }

    /// Charges the memory that the connection uses now, and records what the connection waits for.
    /// The output must be flushed. Returns false if there is no memory.
    pub(super) fn charge_held_bytes(&mut self) -> bool {
        let is_charged = self.account.charge(self.held_bytes(), &self.output_queue);
        if self.account.has_charge() {
            let gets_pushes =
                self.subscriptions.may_push() || self.subscriptions.has_channels() || self.tracking.is_on();
            self.account.record_wait(if self.unwritten() > 0 {
                if gets_pushes { WaitsFor::SubscriberRead } else { WaitsFor::ClientRead }
            } else if self.awaits_replies() {
                WaitsFor::Node
            } else {
                WaitsFor::ClientInput
            });
        }
        is_charged
    }

    /// Counts the memory that the connection uses now towards the limit of all clients
    /// (`client-max-memory`). If the limit does not allow this, the connection closes, with an
    /// error message if possible.
    pub(super) fn charge_memory(&mut self) -> io::Result<()> {
        if is_critical() {
            self.give_up_buffers()?;
        }
        if self.charge_held_bytes() {
            return Ok(());
        }
        if self.account.is_evicted() {
            return self.release_memory();
        }
        let held = self.held_bytes();
        // The memory for small replies is not reserved in advance, and encoded replies need a
        // little more than was reserved. So the connection may use slightly more than was reserved.
        let has_output = self.unwritten() > CLIENT_ALLOWANCE;
        let covered = self.account.covered_bytes() + CLIENT_ALLOWANCE;
        if has_output && held <= covered {
            return Ok(());
        }
        let max = if self.closing { 0 } else { self.account.record_refusal() };
        let input = self.read_peak_bytes + self.partial_request_bytes();
        if has_output && held - input > covered {
            self.log_unread_output();
            return Err(io::Error::other("too much unread output"));
        }
        if !self.closing {
            let advice = if has_output { "read replies while you send requests" } else { "retry later" };
            let why = format!(
                "client connections of this node use all {max} bytes of client-max-memory; {advice}, use \
                 another node, or raise client-max-memory"
            );
            self.close_with_error(&why, self.blocking_requests == 0);
        }
        Ok(())
    }

    /// Called while the whole node is about to reach its memory limit. Closes the connection unless
    /// it holds only a few complete requests. So an operator can still delete data.
    fn give_up_buffers(&mut self) -> io::Result<()> {
        if self.unwritten() > NODE_REPLY_BYTES {
            return Err(io::Error::other("the node has no memory for unread output"));
        }
        if !self.closing && (!self.read_buffer.is_empty() || self.held_bytes() > 2 * NODE_REPLY_BYTES) {
            self.account.record_refusal();
            let why = "this node has almost no memory left; retry later, or use another node";
            self.close_with_error(why, self.blocking_requests == 0);
        }
        Ok(())
    }

    /// Called when other clients need the memory of this connection. Closes the connection, unless
    /// the connection uses little memory by now.
    pub(super) fn release_memory(&mut self) -> io::Result<()> {
        let held = self.held_bytes();
        if !self.account.end_eviction(held) {
            return Ok(());
        }
        tracing::warn!(
            "closing connection {}: it has held {held} bytes for too long, and other clients need memory",
            self.number
        );
        if self.closing || self.unwritten() > CLIENT_ALLOWANCE {
            return Err(io::Error::other("other clients need memory"));
        }
        let why = format!(
            "this connection has held {held} bytes for too long, and other clients need memory; complete \
             requests and read replies promptly, or raise client-max-memory"
        );
        self.close_with_error(&why, false);
        Ok(())
    }

    /// Drops all input, sends an error and closes the connection.
    ///
    /// Text protocol: if `in_order` is true, earlier requests get their replies before the error.
    /// Otherwise they get no reply, and the code of the error says that their outcome is unknown.
    /// Binary protocol: earlier requests get no reply.
    fn close_with_error(&mut self, why: &str, in_order: bool) {
        self.read_buffer = BytesMut::new();
        self.read_peak_bytes = 0;
        self.has_undecoded = false;
        self.transaction = Transaction::default();
        let has_begun = self.end_script().is_some_and(|script| script.has_begun());
        if let WireProtocol::Text { decoder, .. } = &mut self.protocol {
            *decoder = RequestDecoder::default();
            if in_order && !has_begun && !self.text_requests.is_empty() {
                self.send_text(RequestKind::Answered(Reply::error(Code::Busy, why)), 0, None, true);
                self.send_batch();
            } else {
                let code =
                    if self.text_requests.is_empty() && !has_begun { Code::Busy } else { Code::InDoubt };
                self.write_text(None, &Reply::error(code, why));
                self.text_requests.clear();
                (self.unanswered_bytes, self.blocking_requests) = (0, 0);
            }
        } else {
            self.goodbye_with_code(Code::Busy, why);
            self.unanswered_bytes = 0;
        }
        self.close_within(SLOW_READER_TIMEOUT);
    }

    /// Frees the memory of the queue of unanswered requests if it is empty but large, which happens
    /// after a long pipeline.
    fn shrink_queue(&mut self) {
        if self.text_requests.is_empty() && self.text_requests.capacity() > IDLE_QUEUE_CAPACITY {
            self.text_requests = VecDeque::new();
        }
    }

    /// Replaces the read buffer by a smaller one if most of its memory is unused. Discards the
    /// input of a closing connection.
    pub(super) fn shrink_read_buffer(&mut self) {
        self.shrink_queue();
        if self.closing {
            self.read_buffer.clear();
        }
        if let WireProtocol::Text { decoder, .. } = &mut self.protocol {
            decoder.detach(SHARED_ARGS_MAX);
        }
        let needed = self.read_buffer.len() + self.partial_request_bytes();
        if self.read_peak_bytes > CLIENT_ALLOWANCE && self.read_peak_bytes >= 2 * needed {
            self.read_buffer = BytesMut::from(&self.read_buffer[..]);
            if let WireProtocol::Text { decoder, .. } = &mut self.protocol {
                decoder.detach(0);
            }
            self.read_peak_bytes = self.read_buffer.len();
        }
        if self.read_buffer.is_empty() {
            let buffer = std::mem::take(&mut self.read_buffer);
            if self.read_peak_bytes <= CLIENT_ALLOWANCE {
                SPARE_READ_BUFFER.set(buffer);
            }
            self.read_peak_bytes = 0;
        }
    }

    /// Copies the arguments of a request if they would keep a much larger read buffer in memory.
    /// Also copies them if an earlier request is blocking, because this request may then wait for a
    /// long time.
    pub(super) fn detach(&self, args: &mut [Bytes]) {
        let is_small_part = self.read_peak_bytes > CLIENT_ALLOWANCE
            && self.read_peak_bytes >= 2 * args.iter().map(Bytes::len).sum::<usize>();
        if self.blocking_requests > 0 || is_small_part {
            args.iter_mut().for_each(|arg| *arg = Bytes::copy_from_slice(arg));
        }
    }

    /// Frees the part of the write buffer that was written to the socket, if it is at least half of
    /// the buffer.
    pub(super) fn shrink_write_buffer(&mut self) {
        if self.written > WRITE_BUFFER_BYTES && self.written >= self.write_buffer.len() / 2 {
            self.write_buffer.drain(..self.written);
            self.written = 0;
            self.write_buffer.shrink_to(2 * self.write_buffer.len());
        }
    }

    /// Logs that the connection closes, because the client does not read what the connection sends.
    pub(super) fn log_unread_output(&self) {
        tracing::warn!(
            "closing connection {}: its client does not read its replies or messages",
            self.number
        );
    }
}

/// Returns the expected size of a reply that this node can create alone and at once. Such a reply
/// uses memory while it waits for the replies to earlier requests. Returns 0 for all other
/// requests.
pub(super) fn local_reply_bytes(want: &RequestKind) -> usize {
    match want {
        RequestKind::Answered(reply) => reply.weight(),
        RequestKind::Node(NodeCommand::SnapshotRead(_)) => SNAPSHOT_READ,
        RequestKind::Node(_) => NODE_REPLY_BYTES,
        _ => 0,
    }
}

/// Makes space in the buffer for the next read from the socket.
///
/// Decoded values may still refer to the buffer. Then a new buffer is allocated only when this one
/// is almost full. Otherwise each read, however short, would keep a whole buffer in memory.
pub(super) fn reserve_read_space(buffer: &mut BytesMut) {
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
