//! Warns of scripts whose keys lie in several shards.
//!
//! Libraries send scripts in the background, for example to renew all their locks at once. The
//! application never sees that error, and loses the locks.

use quorate_engine::log_event::KEY_SUFFIX;
use quorate_protocol::database::split;
use quorate_protocol::reply::{Code, Reply};

use super::ticket::Ticket;
use crate::os::log_keys;
use crate::os::log_limit::OnceAMinute;

const SHOWN_KEY_BYTES: usize = 128;

static WARNING: OnceAMinute = OnceAMinute::new();

/// `reply` is the result of the script.
pub(crate) fn warn_of_several_shards(reply: &Reply, ticket: &Ticket) {
    if reply.failure().is_some_and(|failure| failure.code == Code::CrossSlot) && WARNING.is_due() {
        let name = split(ticket.first_key.as_deref().unwrap_or_default()).1;
        let line = format!(
            "a script of client {} got CROSSSLOT and did nothing. If it renews locks, they will expire while they \
             are held. Give its keys a common {{tag}}; for Redisson 3, set lockWatchdogBatchSize to 1 (this is \
             logged at most once a minute){KEY_SUFFIX}{}",
            ticket.conn,
            name[..name.len().min(SHOWN_KEY_BYTES)].escape_ascii()
        );
        tracing::warn!("{}", log_keys::shown(&line));
    }
}
