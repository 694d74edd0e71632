//! Workers announce themselves to the cluster. tests/libraries/apps has the scenarios for apps.

use std::future::pending;

use quorate_client::Client;
use quorate_client::reply::Reply;

use super::fixture::Shop;
use crate::support::wait_until;

/// Returns what follows the process id in the name of each worker that has slots, and its slots.
async fn slots(client: &Client) -> Vec<(String, i64)> {
    let reply = client.call(["QWORKERS", "CURSOR", "0"]).await.expect("QWORKERS");
    let Reply::Array(page) = &reply else { panic!("{reply:?}") };
    let Reply::Array(rows) = &page[1] else { panic!("{reply:?}") };
    let mut found = Vec::new();
    for row in rows {
        let Reply::Map(fields) = row else { panic!("{reply:?}") };
        let field = |name| fields.iter().find(|(key, _)| *key == Reply::text(name)).map(|(_, value)| value);
        if let (Some(Reply::Bulk(name)), Some(Reply::Int(slots))) = (field("worker"), field("slots")) {
            let name = String::from_utf8_lossy(name);
            let (_, suffix) = name.rsplit_once(&format!(":{}", std::process::id())).expect("the process id");
            found.push((suffix.to_owned(), *slots));
        }
    }
    found.sort();
    found
}

async fn until_slots(client: &Client, expected: &[(&str, i64)]) {
    let expected: Vec<_> = expected.iter().map(|(suffix, slots)| ((*suffix).to_owned(), *slots)).collect();
    wait_until(async || slots(client).await == expected).await;
}

#[tokio::test]
async fn two_workers_of_a_client_have_their_own_slots_until_they_stop() {
    let shop = Shop::start().await;
    let client = &shop.client;
    client.call(["GROUPADD", "jobs", "audit"]).await.expect("GROUPADD");
    let plain = tokio::spawn(client.worker("jobs").group("audit").concurrency(2).run(|_| pending()));
    until_slots(client, &[("", 2)]).await;
    let worker = shop.worker(|_, _| pending()).concurrency(3);
    let during_run = async {
        until_slots(client, &[("", 2), ("#2", 3)]).await;
        plain.abort();
        until_slots(client, &[("#2", 3)]).await;
    };
    worker.run_until(during_run).await.expect("the worker runs");
    until_slots(client, &[]).await;
    let worker = shop.worker(|_, _| pending()).concurrency(4);
    worker.run_until(until_slots(client, &[("", 4)])).await.expect("the worker runs");
}
