//! `quorate follow`: prints a key, or the keys with a prefix, and then each change. Also prints the
//! reply to GETPREFIX.
//!
//! Invariant: a key takes one line, whatever its name and value.

use std::process::ExitCode;

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use serde_json::json;

use crate::cells;
use crate::connection::Cluster;
use crate::ctrl_c::CtrlC;
use crate::error::{CliError, INTERRUPTED};
use crate::fields::field;
use crate::output::{self, Screen};

/// Runs until Ctrl-C, or until the output fails.
pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    name: Bytes,
    is_prefix: bool,
) -> Result<ExitCode, CliError> {
    if let Some(prefix) = name.strip_suffix(b"*") {
        let text = format!("* is no pattern here; use: quorate follow --prefix {}", cells::name(prefix));
        return Err(CliError::usage(text));
    }
    let client = cluster.client().await?;
    let print_changes = async {
        if is_prefix {
            let mut views = client.follow_prefix(name);
            while !screen.has_failed() {
                let view = views.next().await?;
                view.deleted.iter().for_each(|key| print_change(screen, key, None));
                view.changed.iter().for_each(|(key, value)| print_change(screen, key, Some(value)));
            }
        } else {
            let (mut states, mut printed) = (client.follow(name.clone()), None);
            while !screen.has_failed() {
                let value = states.next().await?.map(|(value, _)| value);
                if printed.is_none() && value.is_none() {
                    screen.note(
                        "no key has this name yet; to follow all keys that begin with it, add --prefix",
                    );
                }
                // As with a prefix, a write of the same value is no change.
                if printed.as_ref() != Some(&value) {
                    print_change(screen, &name, value.as_ref());
                }
                printed = Some(value);
            }
        }
        Ok(ExitCode::SUCCESS)
    };
    let mut ctrl_c = CtrlC::default();
    ctrl_c.catch();
    ctrl_c.unless_pressed(print_changes).await.unwrap_or(Ok(ExitCode::from(INTERRUPTED)))
}

fn print_change(screen: &Screen, key: &Bytes, value: Option<&Bytes>) {
    let as_json = |bytes: &Bytes| output::json(&Reply::Bulk(bytes.clone()));
    match value {
        _ if screen.is_json() => screen.value(&json!({ "key": as_json(key), "value": value.map(as_json) })),
        Some(value) => screen.line(&format!("set {}", key_line(key, value))),
        None => screen.line(&format!("del {}", cells::word(key))),
    }
}

/// Prints the keys in a reply to GETPREFIX.
pub(crate) fn print_listing(screen: &Screen, reply: &Reply) {
    let Some(Reply::Map(pairs)) = field(reply, "values") else { return };
    for pair in pairs {
        if let (Reply::Bulk(key), Reply::Bulk(value)) = pair {
            screen.line(&key_line(key, value));
        }
    }
}

/// The value is the rest of the line. So it needs quotes only if it would be misread, and JSON
/// stays readable.
fn key_line(key: &[u8], value: &[u8]) -> String {
    let text = cells::text(value);
    let is_plain =
        text.as_bytes() == value && !text.is_empty() && text.trim() == text && !text.starts_with('"');
    format!("{} {}", cells::word(key), if is_plain { text } else { cells::in_double_quotes(value) })
}
