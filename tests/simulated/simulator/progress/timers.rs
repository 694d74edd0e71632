//! A client that sets one timer after another, and waits for each with a single request.

use std::rc::Rc;

use quorate_protocol::reply::Reply;

use super::client::{Client, ENDLESS_MS, RETRY_US};
use super::seen::Sight;
use crate::parts::programs::Stop;
use crate::replies::{elements, number};

/// A timer may be this late, including the drift of clocks, a tick and some slow syncs.
const LATE_MS: u64 = 250;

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
        if let violation @ Err(Stop::Violation(_)) = check(&client, client.host.pick(&TIMERS)).await {
            return violation;
        }
    }
    Ok(())
}

async fn check(client: &Client, (setup, wait, has_value): Timer) -> Result<(), Stop> {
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
        let reply = client.within(LATE_MS, &line, client.ask_once(&line)).await??.ok_or(Stop::Fault)?;
        version = elements(&reply).get(1).map_or(0, number);
    }
    if wait == GETV && version == 0 {
        // The key has expired already.
        return Ok(());
    }
    let wait = fill(wait).replace("<version>", &version.to_string());
    let what = format!("{}, then {wait}", fill(&setup.join(", ")));
    let waiting = async {
        match client.ask_once(&wait).await {
            Ok(reply) => (reply, false),
            Err(_) => (client.ask(&wait).await, true),
        }
    };
    let (Some(reply), had_fault) = client.within(ms + LATE_MS, &what, waiting).await? else { return Ok(()) };
    if has_value == (*elements(&reply).first().unwrap_or(&reply) == Reply::Nil) {
        return Err(Stop::Violation(format!("{what}: returns {reply:?}")));
    }
    client.note(Sight::Timer);
    client.note_if(had_fault, Sight::TimerAcrossFault);
    Ok(())
}
