//! Messages that a connection sends without a request: messages of subscriptions, invalidations
//! (CLIENT TRACKING), and the reason why the connection closes.
//!
//! `ClientTracking` stores which mode of CLIENT TRACKING the client has chosen. After each reply,
//! `track_reply` adds the keys that the client may cache to the table of the node
//! (`cache/client_tracking.rs`).
//!
//! Invariant: a reply is written before its keys are added to the table. If a key cannot be added,
//! because its value may be outdated, the invalidation of the key follows the reply directly.
//! `cache/client_tracking.rs` explains why this order is necessary.

use std::sync::Arc;

use quorate_engine::effect::Input;
use quorate_protocol::command::{Command, ConnectionCommand, Track, Tracks};
use quorate_protocol::frame::Frame;
use quorate_protocol::live_messages::LiveDelivery;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Delivery, EndedSubscription, LostLock, Push};
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::{self, Dialect};

use super::socket::SLOW_READER_TIMEOUT;
use super::{Connection, WireProtocol, error_reply};
use crate::cache::client_tracking::{Pushes, Stale, TrackedReply};
use crate::clock;
use crate::output_queue::OutputQueue;

/// The CLIENT TRACKING mode of a connection.
#[derive(Debug, Default)]
pub(super) struct ClientTracking {
    /// The options that the client has chosen with CLIENT TRACKING; `None` if tracking is off.
    tracks: Option<Box<Tracks>>,
    /// True if the client has sent CLIENT CACHING, which applies to the next command.
    caching: bool,
}

impl ClientTracking {
    pub(super) fn is_on(&self) -> bool {
        self.tracks.is_some()
    }

    /// Ends the effect of CLIENT CACHING, which applies to one command only.
    pub(super) fn reset_caching(&mut self) {
        self.caching = false;
    }

    /// Returns the keys that a command reads or writes, as far as CLIENT TRACKING needs them;
    /// `None` if it needs none. The caller must pass these keys to `track_reply` after it has
    /// written the reply to the command.
    pub(super) fn tracked_reply(&self, op: &Op) -> Option<Box<TrackedReply>> {
        let tracks = self.tracks.as_ref()?;
        TrackedReply::of(op, tracks, self.caching)
    }

    fn info(&self) -> Reply {
        let flag = |name: &'static str, set: bool| set.then(|| Reply::text(name));
        let (mut flags, mut prefixes) = (vec![Reply::text("off")], Vec::new());
        if let Some(tracks) = &self.tracks {
            flags = vec![Reply::text("on")];
            flags.extend(flag("bcast", tracks.broadcast));
            flags.extend(flag("optin", tracks.opt_in));
            flags.extend(flag("caching-yes", tracks.opt_in && self.caching));
            flags.extend(flag("optout", tracks.opt_out));
            flags.extend(flag("caching-no", tracks.opt_out && self.caching));
            flags.extend(flag("noloop", tracks.no_loop));
            prefixes = tracks.prefixes.iter().cloned().map(Reply::Bulk).collect();
        }
        Reply::Map(vec![
            (Reply::text("flags"), Reply::Array(flags)),
            (Reply::text("redirect"), Reply::Int(if self.is_on() { 0 } else { -1 })),
            (Reply::text("prefixes"), Reply::Array(prefixes)),
        ])
    }

    fn set_caching(&mut self, yes: bool) -> Result<(), &'static str> {
        let Some(tracks) = &self.tracks else {
            return Err(
                "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
            );
        };
        if yes && !tracks.opt_in {
            return Err("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.");
        }
        if !yes && !tracks.opt_out {
            return Err("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.");
        }
        self.caching = true;
        Ok(())
    }
}

/// Returns true if the client may get a message about a lost lock because of this command: LOCK,
/// RENEW and DOWNGRADE ask for this message, or move it to their connection.
pub(super) fn may_concern_lost_locks(op: &Op) -> bool {
    match op {
        Op::Lock(_) | Op::Renew(_) | Op::Downgrade(_) => true,
        Op::Multi(multi) => multi.commands.0.iter().any(may_concern_lost_locks),
        _ => false,
    }
}

/// Returns true for CLIENT commands. CLIENT CACHING applies to the next command that is not one of
/// these.
pub(super) fn is_client_command(command: &Result<Command, Failure>) -> bool {
    use ConnectionCommand as Ask;
    let Ok(Command::Connection(ask)) = command else { return false };
    let names = matches!(ask, Ask::ClientGetName | Ask::ClientSetName(_) | Ask::ClientSetInfo(..));
    names
        || matches!(
            ask,
            Ask::ClientKill(_) | Ask::ClientId | Ask::ClientInfo | Ask::ClientList | Ask::Track(_)
        )
}

impl Connection {
    /// Runs CLIENT TRACKING and related commands. `dialect` is the dialect of the request: inline,
    /// RESP2 or RESP3.
    pub(super) fn tracking_command(&mut self, ask: Track, dialect: Dialect) -> Reply {
        match ask {
            Track::On(_) if dialect != Dialect::Resp3 => Reply::error(
                Code::Err,
                "CLIENT TRACKING needs RESP3 (REDIRECT is not supported); send HELLO 3 first",
            ),
            Track::On(tracks) => match tracks.after(self.tracking.tracks.as_deref()) {
                Ok(tracks) => {
                    let shared = Arc::clone(&self.shared);
                    shared.tracking.begin(self.number, tracks.clone(), |tracked| {
                        shared.engine_queue.post_urgent(Input::Track(tracked), 0);
                    });
                    self.tracking.tracks = Some(Box::new(tracks));
                    Reply::OK
                }
                Err(failure) => error_reply(failure),
            },
            Track::Off => {
                self.stop_tracking();
                Reply::OK
            }
            Track::Caching(yes) => match self.tracking.set_caching(yes) {
                Ok(()) => Reply::OK,
                Err(why) => Reply::error(Code::Err, why),
            },
            Track::Info => self.tracking.info(),
            Track::GetRedir => Reply::Int(if self.tracking.is_on() { 0 } else { -1 }),
        }
    }

    pub(super) fn stop_tracking(&mut self) {
        if self.tracking.is_on() {
            self.tracking = ClientTracking::default();
            let shared = &self.shared;
            shared.tracking.end(self.number, |tracked| {
                shared.engine_queue.post_urgent(Input::Track(tracked), 0);
            });
        }
    }

    /// Records which keys of a reply the client now caches. For the keys that the client must not
    /// cache, sends an invalidation. The caller must have written the reply to the output before.
    pub(super) fn track_reply(&mut self, tracked_reply: Option<Box<TrackedReply>>, reply: &Reply) {
        let (Some(tracked_reply), Some(tracks)) = (tracked_reply, self.tracking.tracks.as_deref()) else {
            return;
        };
        let (shared, now) = (&self.shared, clock::mono());
        let mut pushes = Pushes::new();
        let client = (self.number, tracks);
        let stale =
            shared.tracking.track_reply(&shared.read_cache, client, *tracked_reply, reply, now, &mut pushes);
        if !stale.is_empty() {
            self.push_invalidation(Stale::Keys(stale));
        }
        if !pushes.is_empty() {
            let mut touched: Vec<Arc<OutputQueue>> = Vec::new();
            self.shared.output_queues.add_stale(&mut pushes, &mut touched);
            touched.iter().for_each(|output_queue| output_queue.wake());
        }
    }

    /// Sends an invalidation: keys that the client must remove from its own cache. CLIENT TRACKING
    /// requires RESP3, so other connections never need one.
    pub(super) fn push_invalidation(&mut self, stale: Stale) {
        let WireProtocol::Text { dialect: dialect @ Dialect::Resp3, .. } = &self.protocol else { return };
        let Some(tracks) = &self.tracking.tracks else { return };
        let mut push =
            |keys| resp::encode_push(*dialect, &[Reply::text("invalidate"), keys], &mut self.write_buffer);
        match stale {
            Stale::All => push(Reply::Nil),
            Stale::Keys(keys) if tracks.broadcast => {
                push(Reply::Array(keys.into_iter().map(Reply::Bulk).collect()));
            }
            // One message for each key, as in Redis: redis-py cannot process a message with two
            // keys of one MGET.
            Stale::Keys(keys) => keys.into_iter().for_each(|key| push(Reply::Array(vec![Reply::Bulk(key)]))),
        }
    }

    /// Sends the reply to SUBSCRIBE or a related command: one message for each channel, as in
    /// Redis.
    pub(super) fn write_channel_notices(&mut self, switch: Option<Dialect>, notices: Vec<Reply>) {
        let WireProtocol::Text { dialect, .. } = &mut self.protocol else { return };
        *dialect = switch.unwrap_or(*dialect);
        for notice in notices {
            if let Reply::Array(values) = notice {
                resp::encode_push(*dialect, &values, &mut self.write_buffer);
            }
        }
    }

    /// Sends a message of a subscription, or reports the end of a subscription or the loss of a
    /// lock.
    pub(super) fn push_message(&mut self, push: Push) {
        let is_live = matches!(push, Push::Live(_));
        let values = match push {
            Push::Live(LiveDelivery { pattern, message }) => {
                let word = match &pattern {
                    Some(_) => "pmessage",
                    None if message.is_sharded => "smessage",
                    None => "message",
                };
                let names = pattern.into_iter().chain([message.channel, message.body]);
                [Reply::text(word)].into_iter().chain(names.map(Reply::Bulk)).collect()
            }
            Push::Message(Delivery { topic, group, id, attempt, body }) => {
                let attempt = Reply::int(u64::from(attempt));
                let values =
                    [Reply::text("message"), Reply::Bulk(topic), Reply::int(id), attempt, Reply::Bulk(body)];
                values.into_iter().chain(group.map(Reply::Bulk)).collect()
            }
            Push::Lost(_) if !self.expects_lost_locks => return,
            Push::Lost(LostLock { name, token }) => {
                vec![Reply::text("lost"), Reply::Bulk(name), Reply::int(token)]
            }
            Push::Ended(EndedSubscription { topic, group }) => {
                let values = [Reply::text("ended"), Reply::Bulk(topic)];
                values.into_iter().chain(group.map(Reply::Bulk)).collect()
            }
        };
        match &self.protocol {
            // RESP2 can carry live messages (of PUBLISH), but no other push messages. So the others
            // are dropped. The client loses nothing: a queue message that arrives after UNSUB is
            // delivered again when its lease expires, and the reply to RENEW tells the client that
            // a lock is lost.
            WireProtocol::Text { dialect, .. } if !dialect.has_pushes() && !is_live => {}
            WireProtocol::Text { dialect, .. } => {
                resp::encode_push(*dialect, &values, &mut self.write_buffer);
            }
            WireProtocol::Binary => {
                Frame::Push { reply: Reply::Array(values) }.encode(&mut self.write_buffer);
            }
            WireProtocol::Unknown => {}
        }
    }

    /// Sends the client the reason why the engine has closed the connection. Unanswered requests
    /// get no other reply, so the error then says that their outcome is unknown.
    pub(super) fn close(&mut self, reason: &str) {
        if matches!(self.protocol, WireProtocol::Binary) {
            self.goodbye(reason);
        } else {
            let code = if self.unanswered() == 0 { Code::Err } else { Code::InDoubt };
            self.write_text(None, &Reply::error(code, reason));
        }
        self.text_requests.clear();
        self.frame_requests.clear();
        self.blocking_requests = 0;
        drop(self.end_script());
        self.close_within(SLOW_READER_TIMEOUT);
    }
}
