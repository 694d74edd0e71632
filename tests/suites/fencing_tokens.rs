//! Fencing tokens on real nodes: a client that has lost its lock cannot overwrite data any more,
//! through any node.

use quorate_tests::support::{Client, Cluster, poll};

fn token(client: &mut Client, line: &str) -> u64 {
    client.ask(line).parse().expect("a fencing token")
}

#[test]
fn a_former_holder_cannot_overwrite_a_key() {
    let cluster = Cluster::start(3);
    let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
    let mut last = 0;
    for round in 0..6 {
        let [old, new, other] = [round % 3, (round + 1) % 3, (round + 2) % 3];
        let sleeper = token(&mut clients[old], &format!("LOCK db OWNER o{round} TTL 60000 WAIT 5000"));
        assert!(sleeper > last, "tokens must increase");
        assert_eq!(clients[old].ask(&format!("SET k old-{round} FENCE db {sleeper}")), "+OK");
        assert_eq!(clients[old].ask(&format!("RENEW db TOKEN {sleeper} TTL 300")), "300");
        let holder = token(&mut clients[new], &format!("LOCK db OWNER n{round} TTL 30000 WAIT 10000"));
        // The new holder has not written anything yet. But the old token is stale from the moment
        // when the lock was granted again.
        for late in [old, other] {
            let refusal = clients[late].ask(&format!("SET k late FENCE db {sleeper}"));
            let expected = format!(
                "-FENCED stale token {sleeper} for lock db, which is held with token {holder}; acquire the lock again"
            );
            assert_eq!(refusal, expected);
        }
        assert_eq!(clients[other].ask("GET k"), format!("old-{round}"));
        assert_eq!(clients[other].ask(&format!("SET k new-{round} FENCE db {holder}")), "+OK");
        assert_eq!(clients[old].ask("GET k"), format!("new-{round}"));
        assert_eq!(clients[new].ask(&format!("UNLOCK db OWNER n{round} TOKEN {holder}")), "1");
        last = holder;
    }
}

#[test]
fn a_released_token_is_rejected_until_the_lock_is_acquired_again() {
    let cluster = Cluster::start(3);
    let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
    let mut last = token(&mut clients[0], "LOCK db OWNER a");
    for n in 0..9 {
        assert_eq!(
            clients[n % 3].ask(&format!("UNLOCK db TOKEN {last}")),
            "1",
            "the token alone identifies the holder"
        );
        let refusal = clients[(n + 1) % 3].ask(&format!("SET k{n} late FENCE db {last}"));
        let expected =
            format!("-FENCED stale token {last} for lock db, which nobody holds; acquire the lock again");
        assert_eq!(refusal, expected);
        let next = token(&mut clients[n % 3], "LOCK db OWNER a");
        assert!(next > last);
        assert_eq!(clients[(n + 2) % 3].ask(&format!("SET k{n} {next} FENCE db {next}")), "+OK");
        assert!(
            clients[n % 3].ask(&format!("SET k{n} v FENCE db {}", next + 1)).starts_with("-FENCED"),
            "a token that was never granted is rejected"
        );
        last = next;
    }
}

#[test]
fn all_shared_holders_can_write() {
    let cluster = Cluster::start(3);
    let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
    let tokens: Vec<u64> =
        clients.iter_mut().map(|client| token(client, "LOCK doc SHARED WAIT 5000")).collect();
    for (client, token) in clients.iter_mut().zip(&tokens) {
        assert_eq!(client.ask(&format!("SET page {token} FENCE doc {token}")), "+OK");
    }
    for client in &mut clients {
        assert_eq!(client.ask("UNLOCK doc"), "1");
    }
    let alone = token(&mut clients[0], "LOCK doc");
    for token in tokens {
        assert!(clients[1].ask(&format!("SET page x FENCE doc {token}")).starts_with("-FENCED"));
    }
    assert_eq!(clients[2].ask(&format!("SET page y FENCE doc {alone}")), "+OK");
}

#[test]
fn an_upgraded_lock_has_a_new_token() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let shared = token(&mut client, "LOCK doc SHARED OWNER a");
    let alone = token(&mut client, "LOCK doc OWNER a");
    assert!(alone > shared);
    assert!(client.ask(&format!("SET page x FENCE doc {shared}")).starts_with("-FENCED"));
    assert_eq!(client.ask(&format!("SET page y FENCE doc {alone}")), "+OK");
}

#[test]
fn one_stale_token_aborts_the_whole_transaction() {
    let cluster = Cluster::start(3);
    let mut client = cluster.client(1);
    let stale = token(&mut client, "LOCK a");
    assert_eq!(client.ask("UNLOCK a"), "1");
    let good = token(&mut client, "LOCK b");
    let current = token(&mut client, "LOCK a");
    for fence in [stale, current] {
        assert_eq!(client.ask("MULTI"), "+OK");
        assert_eq!(client.ask(&format!("SET first v{fence} FENCE b {good}")), "+QUEUED");
        assert_eq!(client.ask(&format!("SET second v{fence} FENCE a {fence}")), "+QUEUED");
        let reply = client.ask("EXEC");
        if fence == stale {
            let reason =
                format!("-EXECABORT nothing was done: command 2 (SET): stale token {stale} for lock a");
            assert!(reply.starts_with(&reason), "{reply}");
            assert_eq!(client.ask("GET first"), "(nil)");
        } else {
            assert_eq!(reply, "1) OK");
            assert_eq!(client.line().trim(), "2) OK");
        }
    }
}

#[test]
fn a_fenced_write_needs_a_lock_in_the_same_shard() {
    let cluster = Cluster::start_sharded(1);
    let mut client = cluster.client(1);
    let held = token(&mut client, "LOCK {db}lock");
    let refusals = (0..20)
        .filter(|n| client.ask(&format!("SET k{n} v FENCE {{db}}lock {held}")).starts_with("-CROSSSLOT"));
    assert!(refusals.count() > 10, "most keys are in other shards");
    assert_eq!(client.ask(&format!("SET {{db}}key v FENCE {{db}}lock {held}")), "+OK");
}

#[test]
fn tokens_stay_valid_after_failovers_and_restarts() {
    let mut cluster = Cluster::start(3);
    let stale = token(&mut cluster.client(1), "LOCK db OWNER a");
    assert_eq!(cluster.client(1).ask(&format!("SET k a FENCE db {stale}")), "+OK");
    assert_eq!(cluster.client(1).ask("UNLOCK db OWNER a"), "1");
    let good = token(&mut cluster.client(2), "LOCK db OWNER b TTL 600000");
    for id in 1..=3 {
        cluster.kill(id);
        let mut other = cluster.client(id % 3 + 1);
        let mut retry = |line: &str| {
            poll("a new leader", || {
                let reply = other.ask(line);
                let again = reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-TRYAGAIN");
                (!again && !reply.starts_with("-INDOUBT")).then_some(reply)
            })
        };
        let refusal = retry(&format!("SET k late FENCE db {stale}"));
        assert!(
            refusal.starts_with(&format!("-FENCED stale token {stale} "))
                && refusal.contains(&format!("token {good};")),
            "{refusal}"
        );
        assert_eq!(retry(&format!("SET k {id} FENCE db {good}")), "+OK");
        cluster.spawn(id);
        cluster.wait_ready(id);
    }
}
