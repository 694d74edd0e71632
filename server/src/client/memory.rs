//! What a connection does when the memory for clients is full.
//!
//! A connection charges its `Usage` to the account of all clients (`client_memory.rs`) after each
//! read and each write, before it waits for anything. If the account is full, and no other
//! connection must make room, the charge is refused. This is what "there is no memory" means below.
//!
//! Invariants:
//! - If there is no memory for a reply, the client gets an error instead of the reply. Then the
//!   connection decodes no request until these errors are written.
//! - If there is no memory for a request, the client gets an error and the connection closes.
//! - If a client does not read its output, an error message would have to wait behind this output.
//!   So if there is no memory for push messages, or if other clients need the memory, the
//!   connection of this client closes without a message.
//! - The log names each client that is closed for memory.

use bytes::Bytes;
use quorate_engine::effect::Input;
use quorate_protocol::health::ClosedClient;
use quorate_protocol::limits::CLIENT_ALLOWANCE;
use quorate_protocol::limits::WORKER_NAME_MAX;
use quorate_protocol::reply::{Code, Reply};

use super::blocks::BLOCK_BYTES;
use super::node_handle::NodeHandle;
use super::pipeline::{NODE_REPLY_BYTES, RequestClass};
use crate::memory::client_memory::{Account, WaitsFor};
use crate::memory::has_room_for;
use crate::memory::slow_clients::Dismissal;

/// A few replies up to this size are always allowed, even if there is no memory.
const SMALL_REPLY_BYTES: usize = 1 << 10;

/// Why a connection with too much unread output closes, for the log.
pub(super) const UNREAD_OUTPUT: &str = "its client does not read its replies or messages";

/// The memory that the parts of a connection hold.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    pub(super) input_bytes: usize,
    /// Unanswered requests, a transaction and a script.
    pub(super) request_bytes: usize,
    pub(super) output_bytes: usize,
    /// The part of `output_bytes` that was not written to the socket yet.
    pub(super) unwritten_bytes: usize,
}

impl Usage {
    pub(super) fn total_bytes(self) -> usize {
        self.input_bytes + self.request_bytes + self.output_bytes
    }

    /// The memory that waits for the client, with the free space of the last block. Requests that
    /// wait only for the node are about to become data, and count as such.
    pub(super) fn backlog_bytes(self, waits_for: WaitsFor) -> usize {
        let request_bytes = if waits_for == WaitsFor::Node { 0 } else { self.request_bytes };
        self.input_bytes + request_bytes + self.output_bytes.next_multiple_of(BLOCK_BYTES)
    }

    fn has_little_output(self) -> bool {
        self.unwritten_bytes < CLIENT_ALLOWANCE / 2
    }
}

/// What must happen to a connection for which there is no memory.
#[derive(Debug)]
pub(super) enum Verdict {
    Keep,
    /// Read nothing for a moment, and ask again.
    Pause,
    /// Close with this error, if possible after the replies to earlier requests.
    Refuse(String),
    /// Close at once, with an error that says this of the connection.
    Evict(String),
    /// Close without a message. The text is for the log.
    Disconnect(String),
}

pub(super) struct ConnectionMemory {
    account: Account,
    /// The size of the errors in the output that report a lack of memory. They are not charged, so
    /// that they can be sent although there is no memory.
    refusal_bytes: usize,
    is_exhausted: bool,
    /// True if the node closes the connection because it needs its memory.
    pub(super) is_evicted: bool,
}

impl ConnectionMemory {
    pub(super) fn new(account: Account) -> Self {
        Self { account, refusal_bytes: 0, is_exhausted: false, is_evicted: false }
    }

    fn held_bytes(&self, usage: Usage) -> usize {
        usage.input_bytes + usage.request_bytes + usage.output_bytes.saturating_sub(self.refusal_bytes)
    }

    /// Returns false if there is no memory.
    pub(super) fn charge(&mut self, usage: Usage) -> bool {
        self.account.charge(self.held_bytes(usage))
    }

    /// Returns the account, to record the progress of the client.
    pub(super) fn account(&mut self) -> &mut Account {
        &mut self.account
    }

    /// Returns true from a lack of memory for a reply until `output_written`.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    pub(super) fn output_written(&mut self) {
        self.refusal_bytes = 0;
        self.is_exhausted = false;
    }

    /// Returns true if there is memory for the small reply to another request.
    pub(super) fn admit_request(&mut self, usage: Usage) -> bool {
        self.is_exhausted =
            !usage.has_little_output() && !self.account.charge(self.held_bytes(usage) + SMALL_REPLY_BYTES);
        !self.is_exhausted
    }

    /// Reserves memory to store a reply until the client has read it. If there is none, returns the
    /// error that the client gets instead.
    pub(super) fn admit_reply(
        &mut self,
        reply: &Reply,
        class: RequestClass,
        usage: Usage,
    ) -> Result<(), Reply> {
        let weight = reply.weight();
        let is_little = class == RequestClass::Local || usage.has_little_output();
        if weight <= SMALL_REPLY_BYTES && is_little {
            return Ok(());
        }
        // To take the reply, the write buffer may have to move to a larger one.
        let fits_node = has_room_for(usage.output_bytes + weight);
        let is_urgent = weight <= NODE_REPLY_BYTES && is_little;
        if (fits_node || is_urgent) && self.account.charge(self.held_bytes(usage) + weight) {
            return Ok(());
        }
        let max = self.account.note_refusal();
        let text = if fits_node {
            format!(
                "no memory for the reply of {weight} bytes: client connections of this node use all {max} \
                 bytes of client-max-memory; read replies promptly, retry later, or raise client-max-memory"
            )
        } else {
            format!(
                "no memory for the reply of {weight} bytes: this node has almost no memory left; use another node"
            )
        };
        // In addition to its text, the error needs about 64 bytes of memory.
        self.refusal_bytes += text.len() + 64;
        self.is_exhausted = true;
        let is_harmless = matches!(class, RequestClass::Local | RequestClass::Read);
        Err(Reply::error(if is_harmless { Code::Busy } else { Code::InDoubt }, text))
    }

    /// Called when `charge` has failed.
    pub(super) fn on_refused_charge(&mut self, usage: Usage, is_closing: bool) -> Verdict {
        if self.account.is_evicted() {
            return self.on_eviction(usage, is_closing);
        }
        let held = self.held_bytes(usage);
        // The memory for small replies is not reserved in advance, and encoded replies need a
        // little more than was reserved. So the connection may use slightly more than was reserved.
        let has_output = usage.unwritten_bytes > CLIENT_ALLOWANCE;
        let covered = self.account.covered_bytes() + CLIENT_ALLOWANCE;
        if has_output && held <= covered {
            return Verdict::Keep;
        }
        let max = (!is_closing).then(|| self.account.note_refusal());
        if has_output && held - usage.input_bytes > covered {
            self.account.note_disconnection();
            return Verdict::Disconnect(format!("{UNREAD_OUTPUT}, and clients use all of client-max-memory"));
        }
        let Some(max) = max else { return Verdict::Keep };
        let advice = if has_output { "read replies while you send requests" } else { "retry later" };
        Verdict::Refuse(format!(
            "client connections of this node use all {max} bytes of client-max-memory; {advice}, use \
             another node, or raise client-max-memory"
        ))
    }

    /// Called while the whole node is about to reach its memory limit. Keeps only a connection that
    /// holds a few complete requests. So an operator can still delete data.
    pub(super) fn on_critical_memory(&mut self, usage: Usage, has_input: bool, is_closing: bool) -> Verdict {
        if usage.unwritten_bytes > NODE_REPLY_BYTES {
            self.account.note_disconnection();
            return Verdict::Disconnect(format!("{UNREAD_OUTPUT}, and this node has almost no memory left"));
        }
        if is_closing || !has_input && self.held_bytes(usage) <= 2 * NODE_REPLY_BYTES {
            return Verdict::Keep;
        }
        if self.account.may_wait_for_memory() {
            return Verdict::Pause;
        }
        self.account.note_refusal();
        Verdict::Refuse("this node has almost no memory left; retry later, or use another node".to_owned())
    }

    /// Called when other clients need the memory of this connection. Keeps it only if it uses
    /// little memory by now.
    pub(super) fn on_eviction(&mut self, usage: Usage, is_closing: bool) -> Verdict {
        let held = self.held_bytes(usage);
        if !self.account.end_eviction(held) {
            return Verdict::Keep;
        }
        if is_closing || usage.unwritten_bytes > CLIENT_ALLOWANCE {
            return Verdict::Disconnect(format!(
                "it has held {held} bytes for too long, and other clients need memory"
            ));
        }
        Verdict::Evict(format!(
            "has held {held} bytes for too long, and other clients need memory; complete \
             requests and read replies promptly, or raise client-max-memory"
        ))
    }

    /// Called when the data of the node needs the memory of this connection.
    pub(super) fn on_dismissal(&mut self, dismissal: Dismissal, usage: Usage, is_closing: bool) -> Verdict {
        self.account.note_disconnection();
        if dismissal == Dismissal::Behind || usage.unwritten_bytes > 0 {
            return Verdict::Disconnect(format!("{UNREAD_OUTPUT}, and this node is short of memory"));
        }
        let why = format!(
            "has held {} bytes for too long, and this node is short of memory; complete \
             requests promptly, or give the node more memory",
            self.held_bytes(usage)
        );
        if is_closing { Verdict::Disconnect(format!("it {why}")) } else { Verdict::Evict(why) }
    }
}

/// Tells the operator which client is closed for the memory that it holds.
pub(super) fn log_closing(node: &NodeHandle, usage: Usage, why: &str) {
    let (address, name) = node.client.address_and_name();
    let short_name = Bytes::copy_from_slice(&name[..name.len().min(WORKER_NAME_MAX)]);
    let client = ClosedClient { address: address.to_string(), name: short_name };
    node.shared.engine_queue.post(Input::SlowClientClosed(client.into()), 256);
    let (conn, name, bytes) = (node.conn, name.escape_ascii(), usage.total_bytes());
    crate::os::log_limit::warn(
        "clients closed for memory",
        format_args!("closing connection {conn} (addr={address} name={name} bytes={bytes}): {why}"),
    );
}
