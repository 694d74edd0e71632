//! Which commands pass a waiting one (docs/reference/order.md).

use quorate_engine::deliberate_bugs::Bug;
use quorate_harness::resp::encode;
use quorate_protocol::limits::PIPELINE_MAX;

use crate::seeded::{Run, seeds};

/// Each waiting command, with the command of another client that ends its wait.
const WAITS: [(&str, &str); 4] = [
    ("LOCK taken WAIT 60000", "UNLOCK taken"),
    ("FETCH empty BLOCK 60000", "PUB empty job"),
    ("GETV filled FILL 10000", "SET filled 1"),
    ("GETV absent AFTER 0 WAIT 60000", "SET absent 1"),
];
/// Each passing command, with one that returns nil unless it has taken effect.
const PASSING: [(&str, &str); 6] = [
    ("UNLOCK held OWNER me TOKEN <token>", "LOCK held"),
    ("RENEW held OWNER me TOKEN <token> TTL 100", "LOCK held"),
    ("KEEPALIVE 60000 brief", "RENEW brief OWNER brief"),
    ("ACK jobs <job>", "FETCH jobs"),
    ("NACK jobs <job> DELAY 0", "FETCH jobs"),
    ("EXTEND jobs <job> LEASE 100", "FETCH jobs"),
];
const PASSES: &str = "exactly the documented commands pass";

fn check(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut run = Run::new(seed, false, bug);
    let [client, other] = [run.any_node(), run.any_node()].map(|node| run.cluster.connect(node));
    run.cluster.ask(other, "LOCK taken; GETV filled FILL 10000; PUB jobs first KEY k; PUB jobs second KEY k");
    let held = run.cluster.ask(
        client,
        "LOCK held OWNER me TTL 60000; FETCH jobs LEASE 60000; LOCK brief OWNER brief TTL 1000; HELLO 3",
    );
    let job = held[1].split(' ').take(2).collect::<Vec<_>>().join("@");
    let ((wait, end), (passing, probe)) = (run.rng.pick(&WAITS), run.rng.pick(&PASSING));
    let passing = passing.replace("<token>", held[0].split(' ').next().unwrap_or("")).replace("<job>", &job);
    let passes = run.rng.chance(600);
    let between = match passes {
        true => vec![run.rng.pick(&["PING", "GET delayed", "PUBLISH changes 2"])],
        false if run.rng.chance(200) => vec!["PING"; PIPELINE_MAX],
        false => vec![run.rng.pick(&["WATCH k", "RESET", "SUBSCRIBE channel", "UNSUBSCRIBE channel"])],
    };
    let lines =
        [&["SET early 1", "PUBLISH changes 1", wait, "SET delayed 1"], &between[..], &[&passing]].concat();
    let require = |holds: bool, rule: &str| {
        holds.then_some(()).ok_or(format!("{rule}: {wait}; {}; {passing}", between[0]))
    };

    run.send_all(client, lines.iter().flat_map(|line| encode(line.split(' '))).collect());
    run.cluster.run_for(1_500_000);
    let replies: Vec<_> = std::iter::from_fn(|| Some(run.cluster.try_read(client)?.text())).collect();
    require(replies == ["OK", "0"], &format!("replies during the wait: {replies:?}"))?;
    let seen = run.cluster.ask(other, &format!("GET delayed; {probe}"));
    require(seen[0] == "nil", "SET has passed")?;
    require(
        !seen[1].starts_with('-') && (seen[1] != "nil") == passes,
        &format!("{PASSES}: {probe} returns {}", seen[1]),
    )?;

    run.cluster.ask(other, end);
    let replies: Vec<_> = lines[2..].iter().map(|_| run.cluster.read(client).text()).collect();
    require(
        replies[1] == "OK" && !replies.iter().any(|reply| reply.starts_with('-')),
        &format!("{replies:?}"),
    )
}

#[test]
fn only_the_documented_commands_pass_a_waiting_one() {
    seeds(100).for_each(|seed| assert_eq!(check(seed, None), Ok(()), "seed {seed}"));
    let finds =
        |seed: &u64| check(*seed, Some(Bug::PassingCommandWaits)).is_err_and(|why| why.starts_with(PASSES));
    assert_eq!((1..=20).find(finds).map(|seed| check(seed, None)), Some(Ok(())));
}

/// The client releases a lock behind a write, and the next holder must see this write.
#[test]
fn unlock_passes_no_write_unless_a_command_really_waits() {
    for seed in seeds(30) {
        let mut run = Run::new(seed, false, None);
        let [client, next] = [run.any_node(), run.any_node()].map(|node| run.cluster.connect(node));
        let held = run.cluster.ask(client, "LOCK held").remove(0);
        run.cluster.send(next, &format!("LOCK held WAIT 60000; GET key{seed}"));
        let first = run.rng.pick(&["PING", "LOCK free WAIT 60000", "PURGE jobs"]);
        let unlock = format!("UNLOCK held TOKEN {}", held.split(' ').next().unwrap());
        let lines = [first, &format!("SET key{seed} written"), &unlock];
        run.send_all(client, lines.iter().flat_map(|line| encode(line.split(' '))).collect());
        run.cluster.read(next);
        assert_eq!(run.cluster.read(next).text(), "written", "seed {seed}");
    }
}

#[test]
fn keepalive_counts_an_earlier_lock_unless_a_command_really_waits() {
    for seed in seeds(30) {
        let mut run = Run::new(seed, false, None);
        let node = run.any_node();
        let client = run.cluster.connect(node);
        let first = run.rng.pick(&["LOCK free WAIT 60000", "PURGE jobs", "GETV absent FILL 1000"]);
        let replies = run.cluster.ask(client, &format!("{first}; LOCK mine OWNER me; KEEPALIVE 60000 me"));
        assert_eq!(replies[2], "1", "seed {seed}: {first}");
    }
}
