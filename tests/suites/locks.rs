//! Tests the commands on locks on three real nodes: semaphores, notices of lost locks, and the
//! release of everything that a connection holds.

use quorate_tests::support::{Client, Cluster};

fn token(reply: &str) -> u64 {
    reply.parse().unwrap_or_else(|_| panic!("a fencing token, not {reply}"))
}

#[test]
fn a_holder_learns_on_any_connection_that_its_lock_is_lost() {
    let cluster = Cluster::start(3);
    let [mut holder, mut other, mut operator] = [1, 2, 3].map(|id| cluster.client(id));
    let first = token(&holder.ask("LOCK db OWNER a TTL 60000 NOTIFY"));
    assert_eq!(operator.ask("LOCKFORCE db"), "1");
    assert_eq!(holder.line(), format!("lost db {first}"));
    let second = token(&other.ask("LOCK db OWNER b TTL 300 NOTIFY"));
    assert!(second > first);
    assert_eq!(other.line(), format!("lost db {second}"), "the end of a lease is reported, too");
    assert_eq!(other.ask(&format!("FENCE db {second}")), "0");
    let third = token(&holder.ask("LOCK db OWNER c"));
    assert_eq!(operator.ask(&format!("FENCE db {third}")), "1");
}

#[test]
fn a_semaphore_admits_owners_from_all_nodes() {
    let cluster = Cluster::start(3);
    let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
    let tokens: Vec<u64> =
        clients[..2].iter_mut().map(|client| token(&client.ask("LOCK pool SLOTS 2"))).collect();
    assert_ne!(tokens[0], tokens[1]);
    assert_eq!(clients[2].ask("LOCK pool SLOTS 2"), "(nil)");
    clients[2].send("LOCK pool SLOTS 2 WAIT 60000");
    assert_eq!(clients[0].ask(&format!("UNLOCK pool TOKEN {}", tokens[0])), "1");
    token(&clients[2].line());
}

#[test]
fn a_reset_connection_holds_nothing() {
    let cluster = Cluster::start(3);
    let (mut pooled, mut other) = (cluster.client(1), cluster.client(2));
    token(&pooled.ask("LOCK db"));
    assert!(pooled.ask("PUB jobs hello").parse::<u64>().is_ok());
    assert_eq!(pooled.ask("SUB jobs"), "+OK");
    assert!(pooled.line().starts_with("message jobs "));
    assert_eq!(other.ask("LOCK db"), "(nil)");
    assert_eq!(pooled.ask("RESET"), "+RESET");
    token(&other.ask("LOCK db"));
    assert!(other.ask_all("FETCH jobs").contains("hello"), "its messages are ready again");
    assert_eq!(pooled.ask("LOCK db"), "(nil)", "the connection can be used again");
    token(&pooled.ask("LOCK db2"));
}

#[test]
fn a_reset_connection_gets_no_notices_of_earlier_locks() {
    let cluster = Cluster::start(3);
    for node in 1..=3 {
        let (mut pooled, mut other) = (cluster.client(node), cluster.client(2));
        token(&pooled.ask("LOCK own NOTIFY"));
        token(&pooled.ask("LOCK named OWNER me NOTIFY"));
        assert_eq!(pooled.ask("RESET"), "+RESET");
        assert_eq!(other.ask("LOCKFORCE named"), "1");
        assert_eq!(pooled.ask("SUB jobs"), "+OK");
        assert!(other.ask("PUB jobs hello").parse::<u64>().is_ok());
        // A message about a lost lock would arrive before this one.
        assert!(pooled.line().starts_with("message jobs "));
    }
}

#[test]
fn a_connection_that_is_reset_in_its_first_read_holds_nothing() {
    let cluster = Cluster::start(1);
    let mut other = cluster.client(1);
    let [mut holder, mut subscriber] = [(); 2].map(|()| cluster.client(1));
    token(&holder.ask("LOCK db\nRESET"));
    assert_eq!(holder.line(), "+RESET");
    token(&other.ask("LOCK db"));
    assert_eq!(subscriber.ask("SUB jobs\nRESET"), "+OK");
    assert_eq!(subscriber.line(), "+RESET");
    assert!(other.ask("PUB jobs hello").parse::<u64>().is_ok());
    assert!(other.ask_all("FETCH jobs").contains("hello"), "no subscriber has got the message");
}

#[test]
fn a_killed_connection_holds_nothing() {
    let cluster = Cluster::start(3);
    let (mut stuck, mut operator) = (cluster.client(1), cluster.client(1));
    let id = stuck.ask("CLIENT ID");
    token(&stuck.ask("LOCK db"));
    assert_eq!(operator.ask("CLIENT KILL ID 99999"), "0");
    assert_eq!(operator.ask(&format!("CLIENT KILL ID {id}")), "1");
    token(&operator.ask("LOCK db WAIT 60000"));
    assert_eq!(stuck.try_line(), None, "the connection is closed");
}

#[test]
fn keepalive_extends_the_locks_of_an_owner_in_every_shard() {
    let cluster = Cluster::start_sharded(3);
    let mut client = cluster.client(1);
    for n in 0..20 {
        token(&client.ask(&format!("LOCK job:{n} OWNER worker TTL 20000")));
    }
    assert_eq!(client.ask("KEEPALIVE 600000 worker"), "20");
    assert_eq!(cluster.client(2).ask_all("LOCKS MATCH job:* COUNT 20").matches("ttl: 59").count(), 20);
}
