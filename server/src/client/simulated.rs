//! Drives a `Connection` with buffers instead of a socket, for tests that run a cluster in one
//! thread. The program does not use it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::BytesMut;
use quorate_engine::effect::InputEnd;

use super::binary_session::BinarySession;
use super::connection::{Connection, HALF_CLOSE_TIMEOUT, InputWait, Next};
use super::login::Login;
use super::node_handle::NodeHandle;
use super::registry::{ClientRegistry, RegisteredClient};
use super::request_reader::RequestReader;
use super::session::Session;
use super::stream::{ReadResult, Stream};
use super::text_session::TextSession;
use crate::handoff::output_queue::Output;
use crate::os::clock;
use crate::shared_state::Shared;

/// The bytes between a client and its connection.
#[derive(Debug, Default)]
pub struct Buffers {
    /// What the client has sent, and the connection has not read.
    pub input: BytesMut,
    /// True if the client has closed its sending side.
    pub has_input_ended: bool,
    /// What the connection has written.
    pub output: Vec<u8>,
    /// True while the client accepts no output.
    pub is_output_blocked: bool,
    unwritten: Vec<u8>,
}

impl Stream for Buffers {
    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<ReadResult> {
        let count = self.input.len().min(buffer.capacity() - buffer.len());
        buffer.extend_from_slice(&self.input.split_to(count));
        Ok(match count {
            0 if self.has_input_ended => ReadResult::End,
            0 => ReadResult::Nothing,
            _ if self.input.is_empty() => ReadResult::All,
            _ => ReadResult::Part,
        })
    }

    fn unread_bytes(&self) -> u64 {
        self.input.len() as u64
    }

    fn input_end(&mut self) -> Option<InputEnd> {
        self.has_input_ended.then_some(InputEnd::Closed)
    }

    fn output(&mut self) -> &mut Vec<u8> {
        &mut self.unwritten
    }

    fn flush(&mut self) -> io::Result<bool> {
        let writes = !self.is_output_blocked && !self.unwritten.is_empty();
        if writes {
            self.output.append(&mut self.unwritten);
        }
        Ok(writes)
    }

    fn discard_output(&mut self) {
        self.unwritten = Vec::new();
    }

    fn probe_client(&mut self) -> bool {
        !self.input.is_empty()
    }

    fn held_bytes(&self) -> usize {
        self.unwritten.len()
    }

    fn unwritten_bytes(&self) -> usize {
        self.unwritten.len()
    }
}

/// A connection of either protocol.
pub trait SimulatedConnection {
    /// Returns the input and the output.
    fn buffers(&mut self) -> &mut Buffers;

    /// Ends the connection, as CLIENT KILL does.
    fn kill(&self);

    /// Does all that is possible at the present time. Returns false if the connection has ended;
    /// then it must not be called again.
    fn run(&mut self) -> bool;
}

/// Opens a connection to the node of `shared`.
pub fn connect(
    shared: &Arc<Shared>,
    registry: &Arc<ClientRegistry>,
    is_binary: bool,
) -> Box<dyn SimulatedConnection> {
    let (conn, address) = (shared.output_queues.next_conn(), SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
    let client = RegisteredClient::new(conn, address, Arc::clone(registry));
    let (node, login) =
        (NodeHandle::new(conn, Arc::clone(shared), client), Login::new(conn, address, shared));
    if is_binary {
        Driver::<BinarySession>::new(node, login)
    } else {
        Driver::<TextSession>::new(node, login)
    }
}

struct Driver<S: Session> {
    connection: Box<Connection<S, Buffers>>,
    /// The time of the last event, or the end of a sleep.
    waits_since_us: u64,
    has_ended: bool,
}

impl<S: Session> Driver<S> {
    fn new(node: NodeHandle, login: Login) -> Box<Self> {
        let connection = Connection::new(node, Buffers::default(), RequestReader::default(), login);
        Box::new(Self { connection, waits_since_us: 0, has_ended: false })
    }

    /// Returns false if the connection must end.
    fn handle_events(&mut self) -> io::Result<bool> {
        let (connection, now_us) = (&mut self.connection, clock::mono());
        while self.waits_since_us <= now_us {
            let next = connection.advance()?;
            let is_closed = connection.stream.has_input_ended;
            let has_input = is_closed || !connection.stream.input.is_empty();
            match next {
                Next::End => return Ok(false),
                Next::Yield => {}
                Next::Sleep(time) => self.waits_since_us = clock::after(time),
                Next::Wait(_) if !connection.node.output_queue.is_empty() => connection.handle_output()?,
                Next::Wait(InputWait::Bytes) if has_input => _ = connection.read()?,
                Next::Wait(InputWait::Stall) if has_input => {
                    connection.stalled(is_closed);
                    self.waits_since_us = now_us;
                    break;
                }
                Next::Wait(InputWait::Bytes | InputWait::Stall)
                    if connection.node.shared.stopping.is_cancelled() =>
                {
                    connection.stop_reading();
                }
                Next::Wait(_) => {
                    let waited_us = u128::from(now_us - self.waits_since_us);
                    return Ok(
                        !connection.has_stopped_reading() || waited_us < HALF_CLOSE_TIMEOUT.as_micros()
                    );
                }
            }
            self.waits_since_us = self.waits_since_us.max(now_us);
        }
        Ok(true)
    }
}

impl<S: Session> SimulatedConnection for Driver<S> {
    fn buffers(&mut self) -> &mut Buffers {
        &mut self.connection.stream
    }

    fn kill(&self) {
        self.connection.node.output_queue.add(Output::Kill);
    }

    fn run(&mut self) -> bool {
        if !self.has_ended && !self.handle_events().unwrap_or(false) {
            self.has_ended = true;
            self.connection.end();
        }
        !(self.has_ended && self.connection.try_disconnect())
    }
}
