//! The client's connection to a node, and reconnects to other nodes.
//!
//! Each client has one background task for its connection. The task reads frames, writes requests
//! in batches, keeps the client sessions open and checks that the node still replies. If the
//! connection breaks, the task connects to the next address, with growing pauses, until the client
//! is closed.
//!
//! Invariant: nothing but AUTH is sent on a connection before the node has accepted the login, and
//! no call before it has confirmed the feature level.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use quorate_protocol::frame::{Frame, announced_bytes};
use quorate_protocol::peer::Push;
use quorate_protocol::reply::{Code, Reply};
use quorate_security::{Dialer, Stream, Target};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tracing::warn;

use super::backoff::{Backoff, with_jitter};
use super::connection_error::{ConnectionError, Round};
use super::connection_state::ConnectionState;
use super::dial::{DialerCache, Socket};
use super::frame_input::next_frame;
use super::leader_search::Effort;
use super::leader_watch::LeaderWatch;
use super::liveness::Liveness;
use super::multiplexer::Multiplexer;
use super::subscribers::Subscribers;
use crate::clock::wall_time;
use crate::error::Error;

/// The free space of the read buffer before each read, in bytes.
const READ_BUFFER_BYTES: usize = 16 << 10;
/// After this time without a large write, the next small one shrinks the write buffer. On an idle
/// connection, that is a PING.
const LARGE_BUFFER_KEPT_FOR: Duration = Duration::from_millis(200);
/// The pause before a reconnect if the node closed the connection because its memory was full. The
/// node frees memory by closing connections that have used too much of it for 10 s. The client
/// sends a request at most 8 times, each time on a new connection. With this pause, the 8 attempts
/// take longer than 10 s, so a later one can succeed.
const FULL_NODE_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause after a round in which the login or the certificates were refused. Each
/// attempt costs a node a handshake and a log line, and only a person can remove the cause.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// The background task of a client.
pub(super) struct Connection<'a> {
    multiplexer: &'a Multiplexer,
    subscribers: &'a Subscribers,
    state: &'a ConnectionState,
    silence: Duration,
    /// True if bytes have arrived since `Liveness` last looked.
    has_received: AtomicBool,
    /// The addresses that `Liveness` has probed in vain during the present connection.
    unreachable: Mutex<BTreeSet<String>>,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        multiplexer: &'a Multiplexer,
        subscribers: &'a Subscribers,
        state: &'a ConnectionState,
        silence: Duration,
    ) -> Self {
        Self {
            multiplexer,
            subscribers,
            state,
            silence,
            has_received: AtomicBool::new(false),
            unreachable: Mutex::default(),
        }
    }

    /// Connects to one address after the other, until the client is closed.
    pub(super) async fn run(&self, target: &Target, dialers: &DialerCache, mut dialer: Dialer) {
        let (mut backoff, mut round) = (Backoff::default(), Round::default());
        let (all, mut watch) = (&target.addresses, LeaderWatch::new(target));
        // If a search is due: the number of addresses that it leaves out.
        let (mut index, mut due_search) = (0, Some(0));
        let mut owes_warning = false;
        loop {
            if let Some(skipped) = due_search.take() {
                let search = watch.search.run(&dialer, index, skipped, Effort::BEFORE_CONNECTING);
                index = search.await.unwrap_or(index);
            }
            let error = match self.run_connection(&dialer, target, index, &mut watch).await {
                Ok(leader) => {
                    self.multiplexer.connection_lost("the client moves to the leader");
                    self.state.note_moved(&all[leader]);
                    (backoff, round) = (Backoff::default(), Round::default());
                    index = leader;
                    continue;
                }
                Err(error) => error,
            };
            let address = &all[index];
            // Each of these would take the time of a silent node again.
            let unreachable = std::mem::take(&mut *self.unreachable.lock());
            let is_worth_a_try = |step: &usize| !unreachable.contains(&all[(index + step) % all.len()]);
            let step = (1..all.len()).find(is_worth_a_try).unwrap_or(1);
            index = (index + step) % all.len();
            // First the inboxes, so that a caller whose request fails finds no stale delivery.
            self.subscribers.connection_lost();
            self.multiplexer.connection_lost(&format!("{address}: {error}"));
            if self.multiplexer.is_closed() {
                return;
            }
            let was_ready = self.state.is_ready();
            self.state.note_lost(address, &error);
            let is_full = matches!(&error, ConnectionError::Goodbye(failure) if failure.code == Code::Busy);
            if was_ready {
                (backoff, round) = (Backoff::default(), Round::default());
                // The lost node is left out, because it may lead and still fail this client.
                (due_search, owes_warning) = (Some(step), true);
            }
            let is_refused = !was_ready && round.note(address, error);
            // A leader without a free connection must not delay the attempt at the next node.
            let has_untried_node = !was_ready && round.attempts < all.len();
            let mut pause = match (is_full && !has_untried_node, is_refused) {
                (true, _) => FULL_NODE_PAUSE,
                (_, true) => Duration::ZERO,
                _ => backoff.next(),
            };
            if round.attempts == target.addresses.len() {
                if std::mem::take(&mut owes_warning) {
                    warn!(causes = self.state.errors(), "no node serves this client; still trying");
                }
                let refusal = std::mem::take(&mut round).refusal();
                if refusal.is_some() {
                    pause = with_jitter(REFUSED_PAUSE);
                }
                self.set_refusal(refusal);
            }
            sleep(pause).await;
            dialer = dialers.refresh(target).await.unwrap_or(dialer);
        }
    }

    fn set_refusal(&self, refusal: Option<Error>) {
        self.multiplexer.set_refusal(refusal.clone());
        self.state.set_refusal(refusal);
    }

    /// Connects to a node and uses the connection until it breaks, or until the client moves to the
    /// leader. Returns the index of the leader's address, or the error that ended the connection.
    async fn run_connection(
        &self,
        dialer: &Dialer,
        target: &Target,
        index: usize,
        watch: &mut LeaderWatch<'_>,
    ) -> Result<usize, ConnectionError> {
        let (all, address) = (&target.addresses, target.addresses[index].as_str());
        let mut socket = Socket::open(dialer, address, self.state.database(), self.silence).await?;
        if !target.allows_previous_level {
            socket.check_level(self.silence).await?;
        }
        let Socket { mut stream, input, .. } = socket;
        self.set_refusal(None);
        self.state.note_connected(address);
        let (read, write) = tokio::io::split(&mut stream);
        let Self { multiplexer, silence, ref has_received, ref unreachable, .. } = *self;
        let liveness = Liveness { multiplexer, dialer, address, silence, has_received, unreachable };
        let leader = OnceLock::new();
        let find_leader = async {
            let _ = leader.set(watch.other_leader(multiplexer, dialer, index).await);
            pending().await
        };
        let (suspects, suspected) = mpsc::channel(1);
        let end = tokio::select! {
            end = self.read_frames(read, input, &leader) => end,
            end = find_leader => end,
            error = self.write_requests(write) => Err(error.into()),
            error = self.multiplexer.keep_sessions(self.state, &suspects) => Err(error),
            error = liveness.silent() => Err(error.into()),
            error = liveness.cut_off(all, self.subscribers) => Err(error.into()),
            error = liveness.refuses_shard(all, suspected) => Err(error.into()),
        };
        // With a reset, no request arrives later, when its repetition has long been answered.
        let _ = stream.as_ref().set_zero_linger();
        end
    }

    /// Once `leader` is set, this returns it after the first reply that leaves nothing to lose.
    async fn read_frames(
        &self,
        mut read: ReadHalf<&mut Stream>,
        mut buffer: BytesMut,
        leader: &OnceLock<usize>,
    ) -> Result<usize, ConnectionError> {
        loop {
            while let Some(frame) = next_frame(&mut buffer)? {
                self.handle_frame(frame)?;
            }
            if let Some(&leader) = leader.get()
                && self.multiplexer.may_move()
            {
                return Ok(leader);
            }
            // Otherwise a large frame would be copied each time that the buffer grows.
            buffer.reserve(announced_bytes(&buffer).saturating_sub(buffer.len()) + READ_BUFFER_BYTES);
            if read.read_buf(&mut buffer).await? == 0 {
                return Err(io::Error::other("the node closed the connection").into());
            }
            self.has_received.store(true, Ordering::Relaxed);
        }
    }

    fn handle_frame(&self, frame: Frame) -> Result<(), ConnectionError> {
        match frame {
            Frame::Reply { correlation, reply } => self.multiplexer.receive_reply(correlation, reply),
            // This client does not send CLIENT CAUSES, because it has the table of causes.
            Frame::Error { .. } => return Err(io::Error::other("CLIENT CAUSES is on").into()),
            Frame::Push { reply } => {
                if let Reply::Array(values) = reply
                    && let Some(push) = Push::decode(&values)
                {
                    self.subscribers.deliver(push);
                }
            }
            Frame::Goodbye { reply: Reply::Error(failure) } => {
                return Err(ConnectionError::Goodbye(*failure));
            }
            Frame::Goodbye { .. } => return Err(io::Error::other("the node closed the connection").into()),
            Frame::Request(_) => {
                return Err(io::Error::other("the server sent a request; it is not a Quorate node").into());
            }
        }
        Ok(())
    }

    async fn write_requests(&self, mut write: WriteHalf<&mut Stream>) -> io::Error {
        let (mut out, mut last_write) = (Vec::new(), wall_time());
        let mut last_large_write = last_write;
        loop {
            // A large request that follows soon would have to get its pages from the system again.
            if out.len() > READ_BUFFER_BYTES {
                last_large_write = last_write;
            }
            out.clear();
            if !last_write.duration_since(last_large_write).is_ok_and(|age| age < LARGE_BUFFER_KEPT_FOR) {
                out.shrink_to(READ_BUFFER_BYTES);
            }
            self.multiplexer.next_frames(&mut out, &mut last_write).await;
            if let Err(error) = write.write_all(&out).await {
                return error;
            }
            if let Err(error) = write.flush().await {
                return error;
            }
        }
    }
}
