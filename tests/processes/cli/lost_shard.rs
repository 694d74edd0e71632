//! The lists of `quorate show` beside a shard that has lost its majority.

use quorate_harness::{Cluster, poll, quorate, quorate_command};
use quorate_protocol::op::shard_of_key;

use super::show::json;

#[test]
fn the_lists_have_the_other_shards_and_say_what_they_lack() {
    let mut cluster = Cluster::plan(6);
    cluster.shards = 6;
    cluster.spawn_all();
    let shards = poll("all leaders", || {
        let shards = json(&mut quorate_command(&cluster, 1, &["status"]))["shards"].take();
        shards.as_array()?.iter().all(|shard| shard["health"] == "ok").then_some(shards)
    });
    let replicas = |shard: usize| {
        let nodes = shards[shard]["replicas"].as_array().expect("a list").iter();
        Vec::from_iter(nodes.filter_map(|node| usize::try_from(node.as_u64()?).ok()))
    };
    let killed = replicas(1)[..2].to_vec();
    let survivor = (1..=6).find(|node| !killed.contains(node)).expect("four nodes are left");
    let is_left = |shard: &usize| replicas(*shard).iter().filter(|node| killed.contains(node)).count() < 2;
    let later = (2..6).find(is_left).expect("a shard after the lost one");
    let name_in = |shard: usize| {
        (0..).map(|n| format!("n{n}")).find(|name| usize::from(shard_of_key(name.as_bytes(), 6).0) == shard)
    };
    let [first, lost, last] = [0, 1, later].map(|shard| name_in(shard).expect("a name"));
    // A connection that serves the lost shard ends with it.
    let mut workers = [(); 3].map(|()| cluster.client(survivor));
    for (name, worker) in [&first, &lost, &last].into_iter().zip(&mut workers) {
        for line in
            [format!("PUB {name} x"), format!("QSERVE {name} w 1"), format!("LOCK {name} OWNER o TTL 1h")]
        {
            poll(&line, || (!worker.ask(&line).starts_with('-')).then_some(()));
        }
    }
    killed.iter().for_each(|node| cluster.kill(*node));
    let status = poll("the loss", || {
        let output = quorate(&cluster, survivor, &["show", "problems"]);
        output.out.contains("sees no leader of shard").then(|| quorate(&cluster, survivor, &["status"]))
    });
    assert!(status.err.contains("show problems"), "{status:?}");

    for list in ["queues", "workers", "locks"] {
        let output = quorate(&cluster, survivor, &["show", list]);
        let words = Vec::from_iter(output.out.split([' ', ',', '\n']));
        assert_eq!(
            [&first, &lost, &last].map(|it| words.contains(&it.as_str())),
            [true, false, true],
            "{output:?}"
        );
        assert!(output.code == Some(0) && output.err.contains("without a leader: shard 1"), "{output:?}");
    }
    assert_eq!(json(&mut quorate_command(&cluster, survivor, &["show", "queues"]))["more"], true);
}
