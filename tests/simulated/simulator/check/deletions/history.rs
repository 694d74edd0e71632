//! The paths by which an event may leave its history.

use quorate_engine::state::inventory::{Lifetime, ListedEvent};
use quorate_protocol::op::Op;

use super::change::{Change, Path};

pub(super) fn explain_event(change: &Change<'_>, event: &ListedEvent, _: &Lifetime) -> Option<Path> {
    change.by_command(|op| match op {
        Op::QDel(topic) if event.place.topic == topic => Some(Path::QDel),
        Op::QSet(op) if event.place.topic == op.topic && *op.history == Some(None) => Some(Path::NewSettings),
        _ => None,
    })
}
