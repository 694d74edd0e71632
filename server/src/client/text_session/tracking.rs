//! CLIENT TRACKING on one connection: the options of the client, and its invalidations.
//!
//! Invariant: a reply is written before its keys are added to the table of the node. If a key
//! cannot be added, because its value may be outdated, the invalidation of the key follows the
//! reply directly. `cache/client_tracking.rs` explains why this order is necessary.

use quorate_engine::effect::{Input, RequestKind, Tracked};
use quorate_protocol::command::{Command, ConnectionCommand, Track, Tracks};
use quorate_protocol::database::name_of;
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::{self, Dialect};

use crate::cache::client_tracking::{Invalidation, Invalidations, TrackedReply};
use crate::cache::script_reads::ScriptReads;
use crate::client::node_handle::NodeHandle;
use crate::handoff::output_queue::Output;
use crate::os::clock;

#[derive(Debug, Default)]
pub(super) struct ClientTracking {
    /// The options of CLIENT TRACKING; `None` if tracking is off.
    tracks: Option<Box<Tracks>>,
    /// True if the client has sent CLIENT CACHING, which applies to the next command.
    has_caching: bool,
}

impl ClientTracking {
    pub(super) fn is_on(&self) -> bool {
        self.tracks.is_some()
    }

    pub(super) fn has_no_loop(&self) -> bool {
        self.tracks.as_ref().is_some_and(|tracks| tracks.no_loop)
    }

    pub(super) fn reset_caching(&mut self) {
        self.has_caching = false;
    }

    /// Runs CLIENT TRACKING or a related command.
    pub(super) fn run(&mut self, command: Track, dialect: Dialect, node: &NodeHandle) -> Reply {
        match command {
            Track::On(_) if dialect != Dialect::Resp3 => Reply::error(
                Code::Err,
                "CLIENT TRACKING needs RESP3 (REDIRECT is not supported); send HELLO 3 first",
            ),
            Track::On(tracks) => match tracks.after(self.tracks.as_deref()) {
                Ok(tracks) => {
                    node.shared.tracking.begin(node.conn, tracks.clone(), |tracked| report(tracked, node));
                    self.tracks = Some(Box::new(tracks));
                    Reply::OK
                }
                Err(failure) => Reply::Error(failure.into()),
            },
            Track::Off => {
                self.stop(node);
                Reply::OK
            }
            Track::Caching(yes) => match self.set_caching(yes) {
                Ok(()) => Reply::OK,
                Err(why) => Reply::error(Code::Err, why),
            },
            Track::Info => self.info(),
            Track::GetRedir => self.redirect(),
        }
    }

    pub(super) fn stop(&mut self, node: &NodeHandle) {
        if self.is_on() {
            *self = Self::default();
            node.shared.tracking.end(node.conn, |tracked| report(tracked, node));
        }
    }

    /// Returns the keys of a command that `track_reply` needs, if any.
    pub(super) fn tracked_reply(&self, op: &Op) -> Option<Box<TrackedReply>> {
        TrackedReply::of(op, self.tracks.as_ref()?, self.has_caching)
    }

    /// Like `tracked_reply`, for any request to the engine.
    pub(super) fn tracked_request(&self, kind: &RequestKind) -> Option<Box<TrackedReply>> {
        let op = kind.op()?;
        let mut tracked_reply = self.tracked_reply(op)?;
        if let RequestKind::Exec(_, messages) = kind {
            tracked_reply.insert_replies(messages.iter().map(|(at, _)| *at));
        }
        Some(tracked_reply)
    }

    /// See `TrackedReply::cache_fills`.
    pub(super) fn cache_fills(&self, transaction: &RequestKind, node: &NodeHandle) -> Vec<Op> {
        let tracked_reply = transaction.op().and_then(|op| self.tracked_reply(op));
        tracked_reply.map_or_else(Vec::new, |tracked_reply| cache_fills(&tracked_reply, node))
    }

    /// Like `tracked_reply`, for a script that has ended. It uses up CLIENT CACHING.
    pub(super) fn tracked_script(&mut self, reads: Option<Box<ScriptReads>>) -> Option<Box<TrackedReply>> {
        let has_caching = std::mem::take(&mut self.has_caching);
        Some(reads?.into_tracked_reply(self.tracks.as_ref()?, has_caching))
    }

    /// Notes which keys of a reply the client now caches, and invalidates the others. The reply
    /// must be in `output` already.
    pub(super) fn track_reply(
        &self,
        tracked_reply: TrackedReply,
        reply: &Reply,
        dialect: Dialect,
        node: &NodeHandle,
        output: &mut Vec<u8>,
    ) {
        let Some(tracks) = self.tracks.as_deref() else { return };
        let (shared, client, now) = (&node.shared, (node.conn, tracks), clock::mono());
        let mut pushes = Invalidations::new();
        let stale =
            shared.tracking.track_reply(&shared.read_cache, client, tracked_reply, reply, now, &mut pushes);
        if !stale.is_empty() {
            self.invalidate(Invalidation::Keys(stale), dialect, output);
        }
        for (conn, stale) in pushes {
            shared.output_queues.send(conn, Output::Invalidate(stale));
        }
    }

    /// Tells the client to remove keys from its own cache. Only a client with RESP3 has one.
    pub(super) fn invalidate(&self, stale: Invalidation, dialect: Dialect, output: &mut Vec<u8>) {
        let (Some(tracks), Dialect::Resp3) = (&self.tracks, dialect) else { return };
        let mut push = |keys| resp::encode_push(dialect, &[Reply::text("invalidate"), keys], output);
        match stale {
            Invalidation::All => push(Reply::Nil),
            Invalidation::Keys(keys) if tracks.broadcast => {
                push(Reply::Array(keys.iter().map(name_of).map(Reply::Bulk).collect()));
            }
            // One message for each key, as in Redis: redis-py cannot process a message with two
            // keys of one MGET.
            Invalidation::Keys(keys) => {
                for key in keys {
                    push(Reply::Array(vec![Reply::Bulk(name_of(&key))]));
                }
            }
        }
    }

    fn redirect(&self) -> Reply {
        Reply::Int(if self.is_on() { 0 } else { -1 })
    }

    fn info(&self) -> Reply {
        let flag = |name: &'static str, set: bool| set.then(|| Reply::text(name));
        let (mut flags, mut prefixes) = (vec![Reply::text("off")], Vec::new());
        if let Some(tracks) = &self.tracks {
            flags = vec![Reply::text("on")];
            flags.extend(flag("bcast", tracks.broadcast));
            flags.extend(flag("optin", tracks.opt_in));
            flags.extend(flag("caching-yes", tracks.opt_in && self.has_caching));
            flags.extend(flag("optout", tracks.opt_out));
            flags.extend(flag("caching-no", tracks.opt_out && self.has_caching));
            flags.extend(flag("noloop", tracks.no_loop));
            prefixes = tracks.prefixes.iter().cloned().map(Reply::Bulk).collect();
        }
        Reply::Map(vec![
            (Reply::text("flags"), Reply::Array(flags)),
            (Reply::text("redirect"), self.redirect()),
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
        self.has_caching = true;
        Ok(())
    }
}

/// Returns the reads with which the node gets the keys that its cache lacks for a reply.
pub(super) fn cache_fills(tracked_reply: &TrackedReply, node: &NodeHandle) -> Vec<Op> {
    let now = clock::mono();
    tracked_reply.cache_fills(|key| node.shared.read_cache.lacks(key, now))
}

fn report(tracked: Tracked, node: &NodeHandle) {
    node.shared.engine_queue.post_urgent(Input::Track(tracked), 0);
}

/// CLIENT CACHING applies to the next command that is not a CLIENT command.
pub(super) fn keeps_caching(command: &Result<Command, Failure>) -> bool {
    matches!(
        command,
        Ok(Command::Connection(
            ConnectionCommand::ClientGetName
                | ConnectionCommand::ClientSetName(_)
                | ConnectionCommand::ClientSetInfo(..)
                | ConnectionCommand::ClientSwitch(..)
                | ConnectionCommand::ClientKill(_)
                | ConnectionCommand::ClientId
                | ConnectionCommand::ClientInfo
                | ConnectionCommand::ClientList
                | ConnectionCommand::Track(_)
        ))
    )
}
