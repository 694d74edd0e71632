//! The actions of the status page: retry, remove, signal, pause and resume.
//!
//! Invariant: an action is logged before it is sent, and regardless of the limit on log lines. So a
//! viewer who closes the connection early still leaves a line. The line lacks the value of a
//! signal or a message.

use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use quorate_protocol::limits::ENTRY_VALUE_MAX;

use super::json::to_json;
use super::names::printable;
use super::parameters::{name_parameter, parameter};
use super::query::Query;
use super::response::{Response, ok, text};
use super::viewer::Origin;

/// In `QSIGNAL topic id name value`.
const SIGNAL_VALUE_POSITION: usize = 4;
/// A browser may miss a response that comes before the end of its request. So a value that is
/// somewhat too long is still read, and refused by the command.
const BODY_BYTES_MAX: usize = 2 * ENTRY_VALUE_MAX;

#[derive(Clone, Copy)]
enum Object {
    Job,
    Wait,
    Topic,
}

/// The name that the page uses, the command, and what it changes.
const ACTIONS: [(&str, &str, Object); 5] = [
    ("retry", "QRETRY", Object::Job),
    ("remove", "QREMOVE", Object::Job),
    ("signal", "QSIGNAL", Object::Wait),
    ("pause", "QPAUSE", Object::Topic),
    ("resume", "QRESUME", Object::Topic),
];

/// The actions to which the viewer has the right in a topic.
pub(super) fn permitted(query: &Query<'_>, topic: &[u8]) -> Vec<&'static str> {
    let permitted = ACTIONS.into_iter().filter(|(_, command, object)| match object {
        Object::Job => query.may_send(&[command.as_bytes(), topic, b"1"]),
        Object::Wait => query.may_send(&[command.as_bytes(), topic, b"1", b"name", b"value"]),
        Object::Topic => query.may_send(&[command.as_bytes(), topic]),
    });
    permitted.map(|(name, ..)| name).collect()
}

/// Runs the action of a request that `viewer::admit_action` has admitted. The body is the value of
/// a signal.
pub(super) async fn respond(request: &Parts, body: Incoming, origin: Origin, query: &Query<'_>) -> Response {
    let given = parameter(request, "action").unwrap_or_default();
    let action = ACTIONS.into_iter().find(|(name, ..)| given == name);
    let (Some((_, command, object)), Some(topic)) = (action, name_parameter(request, "topic")) else {
        return text(
            StatusCode::BAD_REQUEST,
            "name a topic, and the action retry, remove, signal, pause or resume",
        );
    };
    let id = parameter(request, "id");
    let [group, tenant] = ["group", "tenant"].map(|name| name_parameter(request, name));
    let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
        let limit = format!("a value can have at most {ENTRY_VALUE_MAX} bytes");
        return text(StatusCode::PAYLOAD_TOO_LARGE, limit);
    };
    let signal = signal_of(request, &body.to_bytes());
    let mut words = vec![command.as_bytes(), &topic];
    match (object, &id, &group, &tenant) {
        // Only numbers are passed on. The command could take any other word for one of its options.
        (Object::Job, Some(ids), _, None)
            if ids.iter().all(|byte| b"0123456789,".contains(byte))
                && (group.is_none() || given == "retry") =>
        {
            words.extend(ids.split(|byte| *byte == b','));
            words.extend(group.iter().flat_map(|group| [&b"GROUP"[..], group]));
            if parameter(request, "dead_children").is_some() {
                words.push(b"DEADCHILDREN");
            } else if parameter(request, "children").is_some() {
                words.push(b"CHILDREN");
            }
        }
        (Object::Wait, Some(id), None, None) => {
            let Some((name, value)) = &signal else {
                return text(StatusCode::BAD_REQUEST, "a signal takes a name, and a value in JSON");
            };
            words.extend([&id[..], name, value]);
            if parameter(request, "inbox").is_some() {
                words.push(b"INBOX");
            }
        }
        (Object::Topic, None, Some(group), None) => words.extend([&b"GROUP"[..], group]),
        (Object::Topic, None, None, Some(tenant)) => words.extend([&b"TENANT"[..], tenant]),
        (Object::Topic, None, None, None) => {}
        _ => {
            let help = "retry, remove and signal take ids; retry may take a group, and pause and resume a group or a tenant";
            return text(StatusCode::BAD_REQUEST, help);
        }
    }
    let log = || {
        let who = query.user().map_or("a viewer without a login".to_owned(), |name| format!("user {name}"));
        let mut words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        if matches!(object, Object::Wait) {
            words.remove(SIGNAL_VALUE_POSITION);
        }
        tracing::info!("{who} at {} sends {} from the status page", origin.address, words.join(" "));
    };
    ok("application/json", to_json(&query.change(&words, log).await, 0).to_string())
}

/// The name of a signal, and its value in the format of the libraries.
fn signal_of(request: &Parts, value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    serde_json::from_slice::<serde_json::Value>(value).ok()?;
    Some((name_parameter(request, "name")?, [&b"json:"[..], value].concat()))
}

/// Returns a word so that it cannot pass for several words, or for another line.
fn quoted(word: &[u8]) -> String {
    let text = printable(word);
    if text.contains([' ', '"', '\\']) { format!("\"{}\"", text.replace('"', "\\\"")) } else { text }
}
