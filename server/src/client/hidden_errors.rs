//! Logs the errors that an application for Redis does not expect, and so may hide from its users.

use quorate_protocol::command::find_request;
use quorate_protocol::reply::{Code, Failure};

use super::call::Call;
use super::node_handle::NodeHandle;
use crate::os::log_limit::OnceAMinute;

static LIMIT_WARNING: OnceAMinute = OnceAMinute::new();
static TYPE_WARNING: OnceAMinute = OnceAMinute::new();

pub(super) fn warn(call: &Call, failure: &Failure, node: &NodeHandle) {
    let log = |command: &str, problem: &str| {
        let (address, _) = node.client.address_and_name();
        tracing::warn!("{command} from {address} {problem} (this is logged at most once a minute)");
    };
    if let Some(spec) = call.spec {
        if failure.code == Code::TooBig && LIMIT_WARNING.is_due() {
            log(spec.name, &format!("exceeds a limit: {}", failure.text.escape_debug()));
        }
    } else if failure.code == Code::Err
        && let Some(advice) = missing_type(call)
        && TYPE_WARNING.is_due()
    {
        log(&call.words[0].to_ascii_uppercase().escape_ascii().to_string(), &format!("fails: {advice}"));
    }
}

/// Returns the advice for a command on lists, sets and so on. The client's own error has the same
/// advice, but also the arguments, which may be private.
fn missing_type(call: &Call) -> Option<String> {
    let error = find_request(call.words.get(..1)?).err()?;
    Some(error.text.strip_suffix(')')?.split_once(": (")?.1.to_owned())
}
