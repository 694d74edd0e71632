//! Makes the buffers that wait for clients give way before any stored data.
//!
//! These buffers are unread output, the requests behind it, and incomplete requests. The engine
//! sees their memory as free, so it drops and refuses nothing for them. In return, they must fit
//! into a `ClientRoom`: the memory that data leaves free, and a part of the reserve.
//!
//! This module only dismisses a connection. The connection closes itself, unless it finds that its
//! client has made progress meanwhile.
//!
//! Subtlety: a client that sends a whole pipeline before it reads cannot be told from one that will
//! never read. So when room is short, such clients send in turn, and the one whose turn it is
//! stays. If it alone exceeds the room, the rest counts like data.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use quorate_protocol::limits::{CLIENT_ALLOWANCE, CLIENT_STALL};

use crate::handoff::output_queue::OutputQueue;

const STALL_US: u64 = 1000 * CLIENT_STALL;

/// What the buffers of all slow clients may take together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClientRoom {
    /// Above this, stalled clients are dismissed, and pipelines send in turn.
    pub(super) stalled_bytes: usize,
    /// Above this, any client with unread output is dismissed, because output can fill the node in
    /// less time than `CLIENT_STALL`.
    pub(super) max_bytes: usize,
    /// So much unread output always stays, because it is not what fills the node.
    pub(super) harmless_bytes: usize,
}

impl Default for ClientRoom {
    fn default() -> Self {
        Self { stalled_bytes: usize::MAX, max_bytes: usize::MAX, harmless_bytes: 0 }
    }
}

/// Why a connection must close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dismissal {
    /// Its client has neither read nor sent for `CLIENT_STALL`.
    Stalled,
    /// Of all clients with unread output, it has read nothing for the longest time.
    Behind,
}

/// What must happen before a connection can free its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitsFor {
    /// The node must answer requests.
    Node,
    /// The client must complete a request or a transaction, or a blocking request must end.
    ClientInput,
    /// The client must read the replies that it has asked for.
    ClientRead,
    /// The client must read its output, which grows with the commands of other clients.
    SubscriberRead,
}

/// What a connection reports of its buffers.
#[derive(Debug, Clone, Copy)]
pub struct Backlog {
    /// The memory of the buffers.
    pub bytes: usize,
    /// What must happen before the connection can free them.
    pub waits_for: WaitsFor,
    /// The length of all input that the connection has ever read.
    pub input_position: u64,
}

#[derive(Debug)]
struct SlowClient {
    output_queue: Arc<OutputQueue>,
    backlog: Backlog,
    /// When the client last made progress, or the connection began to wait for it.
    progress_us: u64,
    sent_us: u64,
    dismissal: Option<Dismissal>,
}

impl SlowClient {
    fn is_stalled(&self, now_us: u64) -> bool {
        let is_silent = now_us >= self.progress_us.max(self.sent_us) + STALL_US;
        is_silent && self.backlog.waits_for != WaitsFor::Node && self.backlog.bytes > CLIENT_ALLOWANCE
    }

    fn has_unread_output(&self) -> bool {
        matches!(self.backlog.waits_for, WaitsFor::ClientRead | WaitsFor::SubscriberRead)
    }
}

/// The connection that may add input although room is short.
#[derive(Debug, Clone, Copy)]
struct Turn {
    conn: u64,
    since_us: u64,
}

/// The connections that have a `Backlog`, by their numbers.
#[derive(Debug, Default)]
pub(super) struct SlowClients {
    clients: HashMap<u64, SlowClient>,
    room: ClientRoom,
    bytes: usize,
    /// The part of `bytes` that dismissed connections have yet to free.
    dismissed_bytes: usize,
    /// The output that is on its way to the connections, and takes a part of the room.
    queued_bytes: usize,
    turn: Option<Turn>,
}

impl SlowClients {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn staying_bytes(&self) -> usize {
        self.bytes - self.dismissed_bytes + self.queued_bytes
    }

    /// Records the backlog of a connection. Returns a dismissal if the connection must close.
    pub(super) fn update(
        &mut self,
        conn: u64,
        output_queue: &Arc<OutputQueue>,
        backlog: Backlog,
        has_progress: bool,
        now_us: u64,
    ) -> Option<Dismissal> {
        let mut client = self.remove_client(conn).unwrap_or_else(|| SlowClient {
            output_queue: Arc::clone(output_queue),
            backlog,
            progress_us: now_us,
            sent_us: now_us,
            dismissal: None,
        });
        if has_progress || backlog.waits_for != client.backlog.waits_for {
            client.progress_us = now_us;
            client.dismissal = None;
        }
        if backlog.input_position != client.backlog.input_position {
            client.sent_us = now_us;
            client.dismissal.take_if(|dismissal| *dismissal == Dismissal::Stalled);
        }
        client.backlog = backlog;
        self.bytes += backlog.bytes;
        if client.dismissal.is_some() {
            self.dismissed_bytes += backlog.bytes;
        }
        let is_behind = client.has_unread_output() && client.dismissal.is_none() && !has_progress;
        self.clients.insert(conn, client);
        // Thousands of connections may add output before the dismissed ones run.
        let is_overrun = self.dismissed_bytes > self.room.harmless_bytes
            && self.bytes > self.room.max_bytes.saturating_add(self.room.harmless_bytes);
        if is_overrun && is_behind && self.sender(now_us) != Some(conn) {
            self.dismiss(conn, Dismissal::Behind);
        }
        self.dismiss_those_behind(now_us);
        self.clients.get(&conn)?.dismissal
    }

    pub(super) fn remove(&mut self, conn: u64) {
        self.remove_client(conn);
    }

    fn remove_client(&mut self, conn: u64) -> Option<SlowClient> {
        let client = self.clients.remove(&conn)?;
        self.bytes -= client.backlog.bytes;
        if client.dismissal.is_some() {
            self.dismissed_bytes -= client.backlog.bytes;
        }
        Some(client)
    }

    /// Dismisses the connections that do not fit. Returns the bytes by which the others still
    /// exceed the room.
    pub(super) fn set_room(&mut self, room: ClientRoom, queued_bytes: usize, now_us: u64) -> usize {
        self.room = room;
        self.queued_bytes = queued_bytes;
        self.dismiss_stalled(now_us);
        self.dismiss_those_behind(now_us);
        self.staying_bytes().saturating_sub(room.max_bytes)
    }

    /// Returns true if the connection may add input to its backlog. Requests behind unread output
    /// wait earlier than an incomplete request, which a healthy client is about to complete.
    pub(super) fn may_read(&mut self, conn: u64, now_us: u64) -> bool {
        let ClientRoom { stalled_bytes, max_bytes, harmless_bytes } = self.room;
        let has_unread_output = self.clients.get(&conn).is_some_and(SlowClient::has_unread_output);
        let limit_bytes =
            if has_unread_output { stalled_bytes } else { stalled_bytes.max(max_bytes - harmless_bytes) };
        if self.staying_bytes() <= limit_bytes {
            return true;
        }
        if self.sender(now_us).is_none() {
            self.turn = Some(Turn { conn, since_us: now_us });
        }
        self.turn.is_some_and(|turn| turn.conn == conn)
    }

    /// The connection whose turn it is. A turn ends when the client stops sending.
    fn sender(&self, now_us: u64) -> Option<u64> {
        let turn = self.turn?;
        let sent_us = self.clients.get(&turn.conn)?.sent_us;
        (now_us < sent_us.max(turn.since_us) + STALL_US).then_some(turn.conn)
    }

    fn staying(&self) -> impl Iterator<Item = (u64, &SlowClient)> {
        self.clients
            .iter()
            .filter(|(_, client)| client.dismissal.is_none())
            .map(|(conn, client)| (*conn, client))
    }

    fn dismiss_stalled(&mut self, now_us: u64) {
        if self.staying_bytes() <= self.room.stalled_bytes {
            return;
        }
        let stalled = self.staying().filter(|(_, client)| client.is_stalled(now_us));
        let mut largest_first: Vec<_> =
            stalled.map(|(conn, client)| (Reverse(client.backlog.bytes), conn)).collect();
        largest_first.sort_unstable();
        for (_, conn) in largest_first {
            if self.staying_bytes() > self.room.stalled_bytes {
                self.dismiss(conn, Dismissal::Stalled);
            }
        }
    }

    fn dismiss_those_behind(&mut self, now_us: u64) {
        if self.staying_bytes() <= self.room.max_bytes {
            return;
        }
        let sender = self.sender(now_us);
        let behind =
            self.staying().filter(|(conn, client)| client.has_unread_output() && Some(*conn) != sender);
        let mut oldest_first: Vec<_> =
            behind.map(|(conn, client)| (client.progress_us, conn, client.backlog.bytes)).collect();
        oldest_first.sort_unstable();
        let mut unread_bytes: usize = oldest_first.iter().map(|(.., bytes)| bytes).sum();
        for (_, conn, bytes) in oldest_first {
            if self.staying_bytes() <= self.room.max_bytes || unread_bytes <= self.room.harmless_bytes {
                break;
            }
            self.dismiss(conn, Dismissal::Behind);
            unread_bytes -= bytes;
        }
    }

    fn dismiss(&mut self, conn: u64, dismissal: Dismissal) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.dismissal = Some(dismissal);
            self.dismissed_bytes += client.backlog.bytes;
            client.output_queue.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const ROOM: ClientRoom =
        ClientRoom { stalled_bytes: 10 * MIB, max_bytes: 20 * MIB, harmless_bytes: 2 * MIB };

    fn with_room() -> SlowClients {
        SlowClients { room: ROOM, ..SlowClients::default() }
    }

    /// Reports a backlog of a client that has read nothing, and has sent `input_position` bytes.
    fn report(clients: &mut SlowClients, conn: u64, mib: usize, input_position: u64, now_us: u64) {
        let backlog = Backlog { bytes: mib * MIB, waits_for: WaitsFor::ClientRead, input_position };
        clients.update(conn, &Arc::default(), backlog, false, now_us);
    }

    fn dismissed(clients: &SlowClients) -> Vec<u64> {
        (0..10).filter(|conn| clients.clients.get(conn).is_some_and(|it| it.dismissal.is_some())).collect()
    }

    #[test]
    fn the_largest_stalled_clients_go_until_the_others_fit() {
        let mut clients = with_room();
        for (conn, mib) in [(1, 2), (2, 5), (3, 7)] {
            report(&mut clients, conn, mib, 0, 0);
        }
        report(&mut clients, 3, 7, 1, STALL_US - 1);
        clients.set_room(ROOM, 0, STALL_US - 1);
        assert!(dismissed(&clients).is_empty());
        clients.set_room(ROOM, 0, STALL_US);
        assert_eq!(dismissed(&clients), [2], "the third client still sends");
        report(&mut clients, 2, 5, 1, STALL_US);
        assert_eq!((dismissed(&clients).len(), clients.staying_bytes()), (0, 14 * MIB), "it has sent again");
    }

    #[test]
    fn without_room_the_client_that_has_not_read_for_the_longest_time_goes_at_once() {
        let mut clients = with_room();
        report(&mut clients, 1, 4, 0, 0);
        report(&mut clients, 2, 4, 0, 1);
        report(&mut clients, 3, 13, 0, 2);
        assert_eq!(dismissed(&clients), [1]);
        clients.remove(1);
        assert_eq!((clients.bytes(), clients.staying_bytes()), (17 * MIB, 17 * MIB));
    }

    #[test]
    fn one_pipeline_at_a_time_may_exceed_the_room() {
        let mut clients = with_room();
        report(&mut clients, 1, 10, 0, 0);
        report(&mut clients, 2, 1, 0, 0);
        assert!(clients.may_read(1, 0) && !clients.may_read(2, 0));
        report(&mut clients, 1, 30, 1, 5);
        assert_eq!(clients.set_room(ROOM, 0, 5), 11 * MIB);
        assert!(dismissed(&clients).is_empty(), "the second client is harmless");
        assert!(!clients.may_read(2, STALL_US) && clients.may_read(2, STALL_US + 5));
    }
}
