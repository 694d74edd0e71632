//! A client that sets one timer after another, and waits for each with a single request.

use std::rc::Rc;

use quorate_protocol::reply::Reply;

use super::client::{Client, ENDLESS_MS, RETRY_US};
use super::seen::Sight;
use crate::parts::programs::Stop;
use crate::replies::{elements, number};

/// A timer may be this late, including the drift of clocks, a tick and some slow syncs.
const LATE_MS: u64 = 250;
/// The time for some attempts at a setup, because a node that is being removed refuses each.
const SETUP_MS: u64 = 5000;

/// The commands that set a timer, one that waits for it, and whether that returns a value.
type Timer = (&'static [&'static str], &'static str, bool);

const FETCH: &str = "FETCH <name> BLOCK <endless>";
const GETV: &str = "GETV <name> AFTER <version> WAIT 60000";
const TIMERS: [Timer; 11] = [
    (&["PUB <name> m DELAY <ms>"], FETCH, true),
    (&["PUB <name> m AT <at>"], FETCH, true),
    (&["PUB <name> m", "FETCH <name> LEASE <ms> DETACHED"], FETCH, true),
    (&["QSET <name> BACKOFF <ms>", "PUB <name> m", "FETCH <name>"], FETCH, true),
    (&["QSET <name> RATE 1 <ms>", "PUB <name> m", "FETCH <name>"], FETCH, true),
    (&["QSET <name> ONEXPIRY DEAD", "PUB <name> m TTL <ms>"], "FETCH <name>.dlq BLOCK <endless>", true),
    (&[], "FETCH <name> BLOCK <ms>", false),
    (&["LOCK <name> OWNER first TTL <ms>"], "LOCK <name> WAIT <endless>", true),
    (&["LOCK <name> OWNER first TTL <endless>"], "LOCK <name> WAIT <ms>", false),
    (&["SET <name> v PX <ms>", "GETV <name>"], GETV, false),
    (&["SET <name> v PXAT <at>", "GETV <name>"], GETV, false),
];

pub(super) async fn run(client: Rc<Client>) -> Result<(), Stop> {
    while client.has_load() {
        client.host.sleep(RETRY_US).await;
        let timer @ (setup, _, has_value) = client.host.pick(&TIMERS);
        // After a fault, the same kind is tried again. So one that always fails exceeds the limit.
        let attempts = client.repeat(async || match set(&client, timer).await {
            Err(Stop::Fault) => Err(Stop::Fault),
            end => Ok(end),
        });
        if let Some(timer) = client.within(SETUP_MS, &setup.join(", "), attempts).await?? {
            await_end(&client, timer, has_value).await?;
        }
    }
    Ok(())
}

/// A timer that is running.
struct Running {
    ms: u64,
    setup: String,
    wait: String,
}

/// Sets a timer with a new name. Returns `None` if a full node refuses it.
async fn set(client: &Client, (setup, wait, _): Timer) -> Result<Option<Running>, Stop> {
    let ms = 100 + client.host.random_below(client.host.pick(&[500, 4000]));
    let (name, numbers) =
        (client.new_name(), [("<ms>", ms), ("<at>", client.unix_ms() + ms), ("<endless>", ENDLESS_MS)]);
    let fill = |line: &str| {
        numbers
            .iter()
            .fold(line.replace("<name>", &name), |line, (word, n)| line.replace(word, &n.to_string()))
    };
    let mut version = 0;
    for line in setup.iter().map(|line| fill(line)) {
        match client.within(LATE_MS, &line, client.ask_once(&line)).await?? {
            Some(reply) if is_value(&reply) => version = elements(&reply).get(1).map_or(0, number),
            None if client.shortage.is_some() || client.may_have_full_node() => return Ok(None),
            // During a fault, a key may expire before GETV reads it.
            _ => return Err(Stop::Fault),
        }
    }
    let wait = fill(wait).replace("<version>", &version.to_string());
    Ok(Some(Running { ms, setup: fill(&setup.join(", ")), wait }))
}

fn is_value(reply: &Reply) -> bool {
    *elements(reply).first().unwrap_or(reply) != Reply::Nil
}

async fn await_end(
    client: &Client,
    Running { ms, setup, wait }: Running,
    has_value: bool,
) -> Result<(), Stop> {
    let what = format!("{setup}, then {wait}");
    let waiting = async {
        match client.ask_once(&wait).await {
            Ok(reply) => (reply, false),
            Err(_) => (client.ask(&wait).await, true),
        }
    };
    let (reply, had_fault) = client.within(ms + LATE_MS, &what, waiting).await?;
    match reply {
        Some(reply) if is_value(&reply) == has_value => {}
        None if client.shortage.is_some() || client.may_have_full_node() => return Ok(()),
        Some(reply) => return Err(Stop::Violation(format!("{what}: returns {reply:?}"))),
        None => return Err(Stop::Violation(format!("{what}: gets -OOM although no node is full"))),
    }
    client.note(Sight::Timer);
    client.note_if(had_fault, Sight::TimerAcrossFault);
    Ok(())
}
