//! Warns when a client waits for the keyspace notifications of Redis, which Quorate does not send.
//!
//! The subscription succeeds, because these are ordinary channels to which a client may publish.

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::live_messages::LiveCommand;

use crate::os::log_limit::OnceAMinute;

/// What the log and the error of CONFIG SET say.
pub(super) const ADVICE: &str = "Quorate sends no keyspace notifications; poll the keys, or follow them with \
                                 GETV AFTER or CLIENT TRACKING";

static WARNING: OnceAMinute = OnceAMinute::new();

pub(super) fn warn_of_subscription(request: &RequestKind) {
    let RequestKind::Live(LiveCommand::Subscribe(channels)) = request else { return };
    // The beginning of `__keyspace@0__:…` and `__keyevent@0__:…`, and of patterns for both.
    let is_for_events =
        |name: &Bytes| ["__keyspace", "__keyevent", "__key*"].iter().any(|s| name.starts_with(s.as_bytes()));
    // The line omits the channel, which can contain the name of a key.
    if channels.names.iter().any(is_for_events) && WARNING.is_due() {
        tracing::warn!(
            "a client subscribes to keyspace notifications, and will not learn of changed keys: {ADVICE} (this is \
             logged at most once a minute)"
        );
    }
}
