//! Warns when a program gives the deadline of a key in the wrong unit. As in Redis, the command
//! still runs as it was sent.
//!
//! Invariant: only the client's node warns, at most once a minute.

use quorate_engine::effect::RequestKind;
use quorate_protocol::command::doubtful_deadline;

use crate::os::log_limit::OnceAMinute;

static WARNING: OnceAMinute = OnceAMinute::new();

pub(super) fn warn_of_wrong_unit(request: &RequestKind) {
    if let Some(mistake) = request.op().and_then(|op| op.commands().iter().find_map(doubtful_deadline))
        && WARNING.is_due()
    {
        tracing::warn!(
            "a client has set when a key expires, but {mistake} (this is logged at most once a minute)"
        );
    }
}
