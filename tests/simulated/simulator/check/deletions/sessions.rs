//! The paths by which a session or a stored reply may go.

use quorate_engine::state::inventory::{Item, Lifetime};
use quorate_protocol::id::{ClientId, ClientSeq, NodeId};
use quorate_protocol::limits::{CLIENTS_MAX, STORED_REPLIES_MAX};
use quorate_protocol::peer::Work;

use super::change::{Change, Path};

pub(super) fn explain_node(change: &Change<'_>, node: NodeId, lifetime: &Lifetime) -> Option<Path> {
    let is_replaced = match change.work() {
        Some(Work::OpenSession(open)) => open.node == node,
        Some(Work::EndFormerSession((restarted, _))) => *restarted == node,
        _ => false,
    };
    (is_replaced || change.is_lease_over(lifetime.deadline)).then_some(Path::NodeSessionEnd)
}

pub(super) fn explain_client(change: &Change<'_>, client: ClientId, lifetime: &Lifetime) -> Option<Path> {
    match change.work() {
        Some(Work::CloseClient(closed)) => (*closed == client).then_some(Path::SessionClose),
        Some(Work::OpenClient | Work::OpenUserClient(_)) => {
            let sessions = change.after.iter().filter(|(item, _)| matches!(item, Item::ClientSession(_)));
            let used_later = sessions.filter(|(_, other)| other.deadline >= lifetime.deadline);
            (used_later.count() == CLIENTS_MAX).then_some(Path::SessionLimit)
        }
        _ => change.is_lease_over(lifetime.deadline).then_some(Path::SessionTimeout),
    }
}

pub(super) fn explain_reply(change: &Change<'_>, client: ClientId, seq: u64) -> Option<Path> {
    if request(change).is_some_and(|of| of.client == client && seq < of.lowest) {
        return Some(Path::ReplyConfirmed);
    }
    let withdrawn = change.withdrawn().and_then(|withdrawn| withdrawn.request.client);
    if withdrawn.is_some_and(|of| (of.client, of.seq) == (client, seq)) {
        return Some(Path::Withdrawal);
    }
    let (_, lifetime) = change.gone.iter().find(|(item, _)| *item == Item::ClientSession(client))?;
    explain_client(change, client, lifetime)
}

/// Checks that the reply to a request of a client session is stored, unless there is no room.
pub(super) fn check_reply(change: &Change<'_>) -> Result<Option<Path>, String> {
    let Some((ClientSeq { client, seq, .. }, reply)) =
        request(change).zip(change.step.replies.get(&change.step.ctx.at))
    else {
        return Ok(None);
    };
    let bytes = reply.encoded_len();
    if change.adds(|item| *item == Item::Reply { client, seq, bytes }) {
        return Ok(None);
    }
    let stored =
        change.after.items().map(|item| if let Item::Reply { bytes, .. } = item { *bytes } else { 0 });
    let is_full = stored.sum::<usize>() + bytes > STORED_REPLIES_MAX;
    if is_full { Ok(Some(Path::ReplyLimit)) } else { Err(format!("a reply of {bytes} bytes is not stored")) }
}

fn request(change: &Change<'_>) -> Option<ClientSeq> {
    change.step.command?.requester.client
}
