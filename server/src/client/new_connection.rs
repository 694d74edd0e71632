//! A client connection before its first request: performs the TLS handshake, if the client begins
//! one, and finds out which protocol the client speaks.

use std::io;
use std::sync::Arc;

use quorate_protocol::frame::MAGIC;
use tokio::task::yield_now;

use super::binary_session::BinarySession;
use super::connection::{Connection, killed};
use super::login::Login;
use super::node_handle::NodeHandle;
use super::request_reader::RequestReader;
use super::session::Session;
use super::socket::Socket;
use super::socket_task::{readable, serve};
use super::stream::ReadResult;
use super::text_session::TextSession;
use super::tls_acceptor::TlsAcceptor;
use crate::tls::HANDSHAKE_RECORD;

/// A connection whose client has sent nothing yet. Its first byte selects the protocol.
pub(super) struct NewConnection {
    node: NodeHandle,
    socket: Socket,
    reader: RequestReader,
    login: Login,
    tls_acceptor: Arc<TlsAcceptor>,
}

impl NewConnection {
    pub(super) fn new(
        node: NodeHandle,
        socket: Socket,
        login: Login,
        tls_acceptor: Arc<TlsAcceptor>,
    ) -> Box<Self> {
        Box::new(Self { node, socket, reader: RequestReader::default(), login, tls_acceptor })
    }

    /// Serves the connection until it ends.
    pub(super) async fn serve(mut self: Box<Self>) {
        match self.first_byte().await {
            Ok(Some(MAGIC)) => return serve(self.start::<BinarySession>()).await,
            Ok(Some(_)) => return serve(self.start::<TextSession>()).await,
            Ok(None) => {}
            Err(error) => tracing::debug!("connection {}: {error}", self.node.conn),
        }
        self.node.shared.output_queues.remove(self.node.conn);
        self.reader.clear();
        Box::pin(self.node.shared.wait_to_close()).await;
    }

    /// Returns the first byte of plain text. Returns `None` if the client closes the connection,
    /// its handshake fails, or the node stops.
    async fn first_byte(&mut self) -> io::Result<Option<u8>> {
        loop {
            tokio::select! {
                biased;
                // Only `Kill` and `SendAway` can come before the first request.
                () = self.node.output_queue.woken() => return Err(killed()),
                ready = readable(&self.socket, &self.node) => ready?,
                () = self.node.shared.stopping.cancelled() => return Ok(None),
            }
            let result = self.reader.read_from(&mut self.socket)?;
            match self.reader.undecoded().first() {
                Some(&HANDSHAKE_RECORD) if !self.socket.is_tls() => {
                    if !Box::pin(self.start_tls()).await? {
                        return Ok(None);
                    }
                }
                Some(&first) => return Ok(Some(first)),
                None => {
                    self.reader.shrink();
                    match result {
                        ReadResult::End => return Ok(None),
                        // The client may send records without plain text, and without a pause.
                        ReadResult::Part => Box::pin(yield_now()).await,
                        ReadResult::All | ReadResult::Nothing => {}
                    }
                }
            }
        }
    }

    /// Performs the handshake whose beginning was read. Returns false if the connection must end.
    async fn start_tls(&mut self) -> io::Result<bool> {
        let input = self.reader.undecoded().to_vec();
        self.reader.clear();
        let stopping = &self.node.shared.stopping;
        let handshake = async {
            let is_open = self.tls_acceptor.accept(&mut self.socket, input).await;
            if !is_open {
                self.socket.linger(stopping).await;
            }
            is_open
        };
        tokio::select! {
            biased;
            () = self.node.output_queue.woken() => Err(killed()),
            () = stopping.cancelled() => Ok(false),
            is_open = handshake => Ok(is_open),
        }
    }

    fn start<S: Session>(self: Box<Self>) -> Box<Connection<S, Socket>> {
        let Self { node, socket, reader, mut login, .. } = *self;
        if socket.is_tls() {
            node.client.note_tls();
        } else {
            login.note_plain_text(&node.shared);
        }
        Connection::new(node, socket, reader, login)
    }
}
