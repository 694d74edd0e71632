//! Changes the links between the nodes again and again, also during faults and recoveries.

use std::sync::Arc;
use std::time::Duration;

use quorate_harness::network_namespaces::{Link, Network};
use quorate_harness::rng::Rng;

use super::results::{Ledger, Phase};

const ZONES: Link = Link::new(2, 1000);
/// Each of them can carry the load, so a cluster that does not recover has a fault.
const LINKS: [Link; 6] = [
    ZONES,
    Link { jitter_ms: 2, loss: 0.002, ..Link::new(10, 200) },
    Link::new(30, 100),
    Link { jitter_ms: 10, loss: 0.0001, ..Link::new(80, 50) },
    Link::new(150, 100),
    Link::new(300, 100),
];

/// Runs until the load ends. The final audit gets short round trips, because it has time limits.
pub(super) async fn change(network: Arc<Network>, ledger: Arc<Ledger>, mut rng: Rng) {
    let mut next_change_ms = 0;
    while ledger.phase() == Phase::Work {
        if ledger.elapsed() >= next_change_ms {
            println!("{}: {}", ledger.clock(), change_once(&network, &mut rng));
            next_change_ms = ledger.elapsed() + rng.between(5000..25_000);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    network.set_node_links(ZONES);
}

fn change_once(network: &Network, rng: &mut Rng) -> String {
    let link = rng.pick(&LINKS);
    if rng.chance(600) {
        network.set_node_links(link);
        return format!("all links become {link:?}");
    }
    let node = 1 + rng.index(network.nodes().len());
    network.nodes().for_each(|other| network.set_link(node, other, link));
    format!("the links of node {node} become {link:?}")
}
