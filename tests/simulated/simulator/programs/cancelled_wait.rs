//! A client cancels a wait, at times just when the lock or the message comes. The request must get
//! a reply, and this must say whether it took effect.

use quorate_engine::effect::RequestKind;
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::op::shard_of;
use quorate_protocol::reply::Reply;

use crate::parts::programs::{Host, Stop, command};
use crate::replies::{elements, field, number};

/// Longer than any run.
const LONG_MS: u64 = 3_600_000;

pub(crate) async fn run(host: Host, shards: u16) -> Result<(), Stop> {
    let (name, mut other, mut first) =
        (format!("cancel{}", host.time_us()), host.connect()?, host.connect()?);
    let is_lock = host.random_below(2) == 0;
    let (wait, release) = if is_lock {
        other.ask(&format!("LOCK {name} OWNER {name}-holder TTL {LONG_MS}")).await?;
        (
            format!("LOCK {name} OWNER {name}-waiter TTL {LONG_MS} WAIT {LONG_MS} STANDBY"),
            format!("UNLOCK {name} OWNER {name}-holder"),
        )
    } else {
        (format!("FETCH {name} LEASE {LONG_MS} DETACHED BLOCK {LONG_MS}"), format!("PUB {name} job"))
    };
    let mut session = None;
    if host.random_below(2) == 0 {
        let opened = first.request(RequestKind::OpenClient(shard_of(name.as_bytes(), shards))).await?;
        session = Some(ClientSeq { client: ClientId(number(&elements(&opened)[0])), seq: 1, lowest: 1 });
    }
    let (mut request, mut earlier) = (first.send(command(&wait), session), None);
    // The first connection stays open, as on a node that has not noticed its end.
    let mut second = host.connect()?;
    let waiter = match session.filter(|_| host.random_below(2) == 0) {
        Some(ClientSeq { client, .. }) => {
            second.request(RequestKind::ResumeClient(client)).await?;
            (earlier, request) = (Some(request), second.send(command(&wait), session));
            &mut second
        }
        None => &mut first,
    };
    let read = waiter.send(command(&format!("GETV {name} AFTER 0 WAIT {LONG_MS}")), None);
    host.sleep(host.random_below(2) * host.random_below(300_000)).await;
    let released = (host.random_below(2) == 0).then(|| other.send(command(&release), None));
    for cancelled in [request, read] {
        waiter.send(RequestKind::Cancel(Some(cancelled)), None);
    }
    let reply = waiter.reply(request).await?;
    waiter.reply(read).await?;
    let released = released.unwrap_or_else(|| other.send(command(&release), None));
    other.reply(released).await?;
    let state = other.ask(&format!("{} {name}", if is_lock { "LOCKINFO" } else { "QLEASES" })).await?;
    let acquired = elements(if is_lock { field(&state, "holders") } else { &state });
    if acquired.len() != usize::from(reply != Reply::Nil) {
        return Err(Stop::Violation(format!("{wait} got {reply:?}, but the state is {state:?}")));
    }
    // The shard cannot know which attempt was the later one, so it must answer both.
    if let Some(earlier) = earlier {
        first.reply(earlier).await?;
    }
    Ok(())
}
