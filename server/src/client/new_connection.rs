//! A client connection before its first request: finds out which protocol the client speaks.

use std::io;

use quorate_protocol::frame::MAGIC;

use super::binary_session::BinarySession;
use super::connection::{Connection, killed, readable};
use super::login::Login;
use super::node_handle::NodeHandle;
use super::request_reader::RequestReader;
use super::session::Session;
use super::socket::{ReadResult, Socket};
use super::text_session::TextSession;

/// A connection whose client has sent nothing yet. Its first byte selects the protocol.
pub(super) struct NewConnection {
    node: NodeHandle,
    socket: Socket,
    reader: RequestReader,
    login: Login,
}

impl NewConnection {
    pub(super) fn new(node: NodeHandle, socket: Socket, login: Login) -> Box<Self> {
        Box::new(Self { node, socket, reader: RequestReader::default(), login })
    }

    /// Serves the connection until it ends.
    pub(super) async fn serve(mut self: Box<Self>) {
        match self.first_byte().await {
            Ok(Some(MAGIC)) => return self.start::<BinarySession>().serve().await,
            Ok(Some(_)) => return self.start::<TextSession>().serve().await,
            Ok(None) => {}
            Err(error) => tracing::debug!("connection {}: {error}", self.node.conn),
        }
        self.node.shared.output_queues.remove(self.node.conn);
    }

    /// Returns `None` if the client closes the connection or the node stops.
    async fn first_byte(&mut self) -> io::Result<Option<u8>> {
        loop {
            tokio::select! {
                biased;
                // No other output can come before the first request.
                () = self.node.output_queue.woken() => return Err(killed()),
                ready = readable(&self.socket, &self.node) => ready?,
                () = self.node.shared.stopping.cancelled() => return Ok(None),
            }
            let result = self.reader.read_from(&self.socket)?;
            if let Some(&first) = self.reader.undecoded().first() {
                return Ok(Some(first));
            }
            self.reader.shrink();
            if result == ReadResult::End {
                return Ok(None);
            }
        }
    }

    fn start<S: Session>(self: Box<Self>) -> Box<Connection<S>> {
        let Self { node, socket, reader, mut login } = *self;
        if !socket.is_tls() {
            login.note_plain_text(&node.shared);
        }
        Connection::new(node, socket, reader, login)
    }
}
