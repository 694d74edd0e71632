//! Tenants publish jobs with the same few texts as ID, NAME or UNIQUE, alone and in transactions. A
//! PUB never gets the job of another tenant, and always its own or a new one. Meanwhile jobs end or
//! die, replies get lost, and all nodes restart.

use std::collections::BTreeMap;

use quorate_protocol::reply::Reply;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{elements, number};

pub(crate) const PROPERTY: &str = "no tenant gets the job of another";

const TENANTS: [&str; 3] = ["", " TENANT a", " TENANT b"];
const ROUNDS: usize = 3;
const PUBS_PER_ROUND: usize = 16;

/// The tenant and the job of each text. IDs and names share their texts.
type Holders = BTreeMap<(bool, String), (&'static str, u64)>;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    cluster.ask("QSET t DEDUP 3600000")?;
    let texts = Vec::from_iter((0..4).map(|_| cluster.random_text()));
    let (mut holders, faulty_round) = (Holders::new(), cluster.rng.index(ROUNDS));
    for round in 0..ROUNDS {
        for _ in 0..PUBS_PER_ROUND {
            let text = &texts[cluster.rng.index(texts.len())];
            publish(cluster, &mut holders, text)?;
        }
        while let Some(delivery) = cluster.next_delivery("t", 100)? {
            let answer = if cluster.rng.chance(300) {
                format!("NACK t {delivery} DEAD")
            } else {
                format!("ACK t {delivery}")
            };
            cluster.ask(&answer)?;
        }
        holders.retain(|(is_unique, _), _| !is_unique);
        if round == faulty_round {
            let line = "PUB t m NAME resent TENANT a";
            cluster.lose_reply("t", line)?;
            holders.insert((false, "resent".into()), (TENANTS[1], number(&cluster.ask(line)?)));
            cluster.restart_all(0)?;
            (0..3).try_for_each(|_| publish(cluster, &mut holders, "resent"))?;
        }
    }
    Ok(())
}

fn publish(cluster: &mut Cluster, holders: &mut Holders, text: &str) -> CheckResult {
    let option = ["ID", "NAME", "UNIQUE"][cluster.rng.index(3)];
    let tenant = TENANTS[cluster.rng.index(TENANTS.len())];
    let transaction = if cluster.rng.chance(400) { "; INCR {t}count" } else { "" };
    let line = format!("PUB t m {option} {text}{tenant}{transaction}");
    let reply = cluster.ask_once(&line)?;
    let id = number(elements(&reply).first().unwrap_or(&reply));
    let key = (option == "UNIQUE", text.to_owned());
    let is_right = match holders.get(&key) {
        None => id > 0 && holders.values().all(|(_, other)| *other != id),
        Some((holder, job)) if *holder == tenant => id == *job,
        Some(_) => is_refusal(&reply),
    };
    if !is_right {
        return Err(format!("{line} gets {reply:?}, and the text belongs to {:?}", holders.get(&key)));
    }
    holders.entry(key).or_insert((tenant, id));
    Ok(())
}

fn is_refusal(reply: &Reply) -> bool {
    reply.failure().is_some_and(|failure| failure.text.contains("put the tenant into the name"))
}
