//! Names the keys that have grown to their limit, for the log. An application may run for weeks
//! before that, and then hide the error.

use alloc::format;
use alloc::string::String;

use quorate_protocol::op::{Append, HashWrite, Op};
use quorate_protocol::reply::{Code, Reply};

use super::write::STRING_TOO_LONG;
use crate::log_event::{FULL_KEY, KEY_SUFFIX, shown_key};

/// Runs a command through `apply`, and passes a line to `log` if its key has no room for it.
#[inline]
pub fn apply_and_log(op: Op, apply: impl FnOnce(Op) -> Reply, log: impl FnOnce(String)) -> Reply {
    let (Op::HashWrite(HashWrite { key, .. }) | Op::Append(Append { key, .. })) = &op else {
        return apply(op);
    };
    let key = key.clone();
    let reply = apply(op);
    if let Some(failure) = reply.failure()
        && (failure.code == Code::TooBig || failure.text == STRING_TOO_LONG)
    {
        log(format!("{FULL_KEY}: {}{KEY_SUFFIX}{}", failure.text, shown_key(&key)));
    }
    reply
}
