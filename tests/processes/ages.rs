//! Tests on real nodes what an operator learns about locks and queues: for how long, and who.

use quorate_harness::{Client, Cluster, millis, poll};

/// An age may be too high by this much.
const RESOLUTION_MS: u64 = 500;

/// The values of all fields with this name, at any depth.
fn values(reply: &str, name: &str) -> Vec<String> {
    let label = format!("{name}: ");
    reply.lines().filter_map(|line| line.trim_start().strip_prefix(&label)).map(str::to_owned).collect()
}

/// Waits until a command shows a field, and returns its number.
fn number(client: &mut Client, command: &str, name: &str) -> u64 {
    poll(command, || values(&client.ask_all(command), name).first()?.parse().ok())
}

fn node_and_client(reply: &str) -> [Vec<String>; 2] {
    [values(reply, "node"), values(reply, "client")]
}

#[test]
fn ages_and_requesters_outlast_the_leader_and_a_restart_from_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let other = leader % 3 + 1;
    let (mut holder, mut waiter, mut operator) =
        (cluster.client(other), cluster.client(other), cluster.client(other));
    let (holder_id, waiter_id) = (holder.ask("CLIENT ID"), waiter.ask("CLIENT ID"));
    let began = millis();
    holder.ask("LOCK db OWNER a TTL 600000");
    let id = holder.ask("PUB jobs secret");
    holder.ask("PUB jobs b");
    holder.ask_all("FETCH jobs LEASE 600000 DETACHED");
    waiter.send("LOCK db OWNER b WAIT 600000");
    poll("an old waiter", || (number(&mut operator, "LOCKWAITS", "waited") >= 1200).then_some(()));
    // This write also stores the present time, which a new leader continues.
    holder.ask("LOCK new OWNER a TTL 600000");
    let assert_ages = |operator: &mut Client| {
        for (command, name) in
            [("LOCKINFO db", "held"), ("LOCKS", "held"), ("QINFO jobs", "age"), ("QSTATS", "age")]
        {
            let age_ms = number(operator, command, name);
            assert!((1200..=millis() - began + RESOLUTION_MS).contains(&age_ms), "{command}: {age_ms}");
        }
        let locks =
            poll("both locks", || <[String; 2]>::try_from(values(&operator.ask_all("LOCKS"), "held")).ok());
        let [old, new] = locks.map(|held| held.parse::<u64>().unwrap());
        assert!(old >= new + 1200, "{old} and {new}");
    };
    assert_ages(&mut operator);

    cluster.stop(leader);
    assert_ages(&mut operator);
    let node = other.to_string();
    assert_eq!(
        node_and_client(&operator.ask_all("LOCKINFO db")),
        [[&*node, &*node], [&*holder_id, &*waiter_id]]
    );
    let leases = operator.ask_all("QLEASES jobs");
    assert_eq!(node_and_client(&leases), [[&*node], [&*holder_id]]);
    assert!(values(&leases, "id") == [id] && !leases.contains("secret"), "{leases}");

    let running = [other, other % 3 + 1];
    running.iter().for_each(|node| assert_eq!(cluster.client(*node).ask("SNAPSHOT"), "+OK"));
    running.iter().for_each(|node| cluster.kill(*node));
    cluster.spawn_all();
    let mut operator = cluster.client(other);
    assert_ages(&mut operator);
    // The restarted node has given the holder's ID to another client.
    poll("the end of the old session", || {
        (node_and_client(&operator.ask_all("LOCKS MATCH db")) == [[&*node], ["(nil)"]]).then_some(())
    });
}
