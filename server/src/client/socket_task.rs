//! The task that drives a `Connection` with a socket: it waits for the events that the connection
//! names, and closes the socket.
//!
//! Invariant: while the engine queue is full, the task reads nothing.
//!
//! Subtlety: an idle connection needs the memory of the largest state of its future. So the futures
//! of rare cases are boxed. Arguments are boxed too, because a future would store them twice.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::connection::{Connection, InputWait, LOGIN_ENDED, Next, PUSH_OVERFLOW, SLOW_READER_TIMEOUT};
use super::node_handle::NodeHandle;
use super::session::Session;
use super::socket::Socket;
use super::stream::{ReadResult, Stream};
use super::subscriber_check::{SubscriberCheck, client_failure};
use crate::handoff::engine_queue::Priority;

/// Serves the connection until it ends.
pub(super) async fn serve<S: Session>(mut connection: Box<Connection<S, Socket>>) {
    let result = run(&mut connection).await;
    connection.end();
    while !connection.try_disconnect() {
        connection.node.output_queue.woken().await;
    }
    let NodeHandle { conn, shared, .. } = &connection.node;
    Box::pin(shared.wait_to_close()).await;
    match result {
        Ok(()) if connection.has_stopped_reading() => {}
        Err(error) if error.kind() == PUSH_OVERFLOW => Box::pin(report_push_overflow(&mut connection)).await,
        Err(error) if error.kind() != LOGIN_ENDED => tracing::debug!("connection {conn}: {error}"),
        _ => Box::pin(connection.stream.linger(&shared.stopping)).await,
    }
}

async fn run<S: Session>(connection: &mut Connection<S, Socket>) -> io::Result<()> {
    // The future `stopping` is created before the loop and not in it, because each creation locks a
    // mutex that all connections share.
    let shared = Arc::clone(&connection.node.shared);
    let mut stopping = pin!(shared.stopping.cancelled());
    let output_queue = Arc::clone(&connection.node.output_queue);
    let mut woken = pin!(output_queue.woken());
    let mut subscriber_check = None;
    loop {
        let input = match connection.advance()? {
            Next::Wait(input) => input,
            Next::End => return Ok(()),
            Next::Yield => {
                Box::pin(yield_now()).await;
                continue;
            }
            Next::Sleep(time) => {
                Box::pin(sleep(time)).await;
                continue;
            }
        };
        if connection.take_new_subscription() && subscriber_check.is_none() {
            // If the check cannot start, the usual time limit of TCP remains. It may end the
            // connection of a subscriber that reads nothing for a while.
            subscriber_check = SubscriberCheck::start(connection.stream.tcp()).map(Box::new);
        }
        let socket = &connection.stream;
        tokio::select! {
            biased;
            () = &mut woken => {
                woken.set(output_queue.woken());
                connection.handle_output()?;
            }
            ready = socket.writable(), if socket.unwritten_bytes() > 0 => ready?,
            ready = readable(socket, &connection.node), if input == InputWait::Bytes => {
                ready?;
                // The client may send without a pause. So other tasks of this thread get a chance
                // to run before the next read.
                if connection.read()? == ReadResult::Part {
                    Box::pin(yield_now()).await;
                }
            }
            is_closed = async { Box::pin(socket.stalled()).await }, if input == InputWait::Stall => {
                connection.stalled(is_closed?);
            }
            () = &mut stopping, if input != InputWait::Nothing => connection.stop_reading(),
            () = passed(connection.wait_limit()) => return connection.time_out(),
            error = client_failure(&mut subscriber_check, socket.tcp()) => return Err(error),
        }
    }
}

/// Sends the reason behind the unread output, unless other clients need this memory or the node
/// stops.
async fn report_push_overflow<S: Session>(connection: &mut Connection<S, Socket>) {
    connection.explain_push_overflow();
    while connection.flush_last_output() {
        let Connection { node, stream: socket, .. } = connection;
        if socket.unwritten_bytes() == 0 {
            return socket.linger(&node.shared.stopping).await;
        }
        let waiting = async {
            tokio::select! {
                ready = socket.writable() => ready.is_ok(),
                () = node.output_queue.woken() => true,
                () = node.shared.stopping.cancelled() => false,
            }
        };
        if !timeout(SLOW_READER_TIMEOUT, waiting).await.unwrap_or_else(|_| socket.probe_reader()) {
            return;
        }
    }
}

/// Waits until the engine queue has space, and then until the socket has input.
pub(super) async fn readable(socket: &Socket, node: &NodeHandle) -> io::Result<()> {
    if node.shared.engine_queue.is_full() {
        Box::pin(node.shared.engine_queue.wait_for_room(Priority::Work)).await;
    }
    socket.readable().await
}

/// Waits until the time has passed. If there is none, waits forever.
fn passed(time: Option<Duration>) -> impl Future<Output = ()> {
    let mut timer = time.map(|time| Box::pin(sleep(time)));
    poll_fn(move |context| timer.as_mut().map_or(Poll::Pending, |timer| timer.as_mut().poll(context)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::text_session::TextSession;

    /// The next size of the allocator would take an idle connection beyond 2 KiB.
    #[test]
    fn a_connection_fits_into_768_bytes() {
        let bytes = size_of::<Connection<TextSession, Socket>>();
        assert!(bytes <= 768, "{bytes} bytes; box what few connections need");
    }
}
