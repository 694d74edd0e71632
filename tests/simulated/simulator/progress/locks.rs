//! Clients that compete for a lock and a semaphore. A holder unlocks, closes its connection or lets
//! its lease end, and some waiters give up. All other waiters must get their turn.

use std::rc::Rc;

use quorate_engine::state::State;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use super::client::{Client, ENDLESS_MS, race, unless_full};
use super::seen::Sight;
use crate::check::violation::CheckResult;
use crate::parts::programs::{Stop, command};
use crate::replies::{elements, field};

pub(super) const CLIENTS_MAX: u64 = 8;
const HOLD_MAX_MS: u64 = 500;
/// Each other client may hold the lock first.
const WAIT_MAX_MS: u64 = CLIENTS_MAX * HOLD_MAX_MS + 1000;
pub(super) const REQUESTS: [&str; 5] =
    ["lock", "lock SHARED", "lock SHARED", "semaphore SLOTS 2", "semaphore SLOTS 2"];

pub(super) async fn run(client: Rc<Client>) -> Result<(), Stop> {
    let host = &client.host;
    while client.has_load() {
        host.sleep(host.random_below(HOLD_MAX_MS * 1000)).await;
        let request = host.pick(&REQUESTS);
        let turn = client.repeat(async || take_turn(&client, request).await);
        let closes_after_ms = if client.chance(15) { host.random_below(HOLD_MAX_MS) } else { ENDLESS_MS };
        client
            .within(WAIT_MAX_MS, &format!("LOCK {request}"), race(turn, host.sleep(closes_after_ms * 1000)))
            .await?;
    }
    Ok(())
}

async fn take_turn(client: &Client, request: &str) -> Result<(), Stop> {
    let host = &client.host;
    let (mut connection, start_us) = (host.connect()?, host.time_us());
    let owner = if client.chance(40) {
        format!("OWNER {} TTL {HOLD_MAX_MS}", client.new_name())
    } else {
        String::new()
    };
    let wait_ms = if client.chance(30) { host.random_below(HOLD_MAX_MS) } else { ENDLESS_MS };
    let reply =
        connection.request_or_error(command(&format!("LOCK {request} {owner} WAIT {wait_ms}"))).await?;
    let token = match unless_full(reply)? {
        Some(Reply::Int(token)) => token,
        Some(_) if wait_ms == ENDLESS_MS => return Err(Stop::Fault),
        _ => return Ok(()),
    };
    client.note(Sight::Grant);
    client.note_if(host.time_us() - start_us > 100_000, Sight::AwaitedGrant);
    if request == "lock" && client.chance(20) {
        connection.ask(&format!("LOCK lock DOWNGRADE TOKEN {token}")).await?;
    }
    host.sleep(host.random_below(HOLD_MAX_MS * 1000)).await;
    if client.chance(60) {
        // The lease may have ended, so any reply is right.
        connection.request_or_error(command(&unlock(request, token))).await?;
    }
    Ok(())
}

pub(super) fn unlock(request: &str, token: i64) -> String {
    format!("UNLOCK {} TOKEN {token}", request.split_once(' ').map_or(request, |(name, _)| name))
}

/// Checks that a holder excludes the first waiter. The clients would miss a late grant that the
/// next release makes up for. With so few waiters, no grant is left for a later entry.
pub(super) fn check_first_waiters(state: &State) -> CheckResult {
    for (name, slots) in [("lock", 1), ("semaphore", 2)] {
        let info = state.read(0, &Work::Op(Op::LockInfo(name.into())));
        let Some(first) = elements(field(&info, "waiters")).first() else { continue };
        let holders = elements(field(&info, "holders"));
        if holders.len() < slots
            || holders.iter().chain([first]).all(|it| *field(it, "mode") == Reply::text("shared"))
        {
            return Err(format!("no holder excludes the first waiter: {info:?}"));
        }
    }
    Ok(())
}
