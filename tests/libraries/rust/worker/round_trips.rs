//! Which spawns and transactions wait for a check of their topic.

use std::sync::Arc;

use quorate_client::tasks::{JobFilter, JobState, Submit};

use super::fixture::{MOMENT, ORDERS, PARTS, Shop};
use crate::proxy::Proxy;
use crate::support::{HOUR, soon, wait_until};

#[tokio::test]
async fn a_second_spawn_or_transaction_waits_for_no_reply_and_repairs_its_topic() {
    let shop = Shop::start().await;
    let (proxy, client) = Proxy::start(&shop.node).await;
    client.task(&PARTS).submit(&0, Submit::default()).await.unwrap();
    let direct = shop.client.clone();
    let worker = client.task(&ORDERS).worker(move |mut job, body| {
        let proxy = Arc::clone(&proxy);
        let direct = direct.clone();
        async move {
            direct.delete_topic(PARTS.topic()).await?;
            let held_replies = proxy.replies.lock().await;
            let arrival = async {
                while direct.topic_info(PARTS.topic()).await?.is_none() {}
                drop(held_replies);
                anyhow::Ok(())
            };
            let write = async {
                if body == 0 {
                    job.spawn("part", &PARTS, &1).await?;
                } else {
                    job.client().transaction().submit(&PARTS, &1, Submit::default()).exec().await?;
                }
                Ok(())
            };
            tokio::try_join!(arrival, write)?;
            anyhow::Ok(format!("{:?}", direct.topic_info(PARTS.topic()).await?.unwrap().dedup))
        }
    });
    for body in 0..2 {
        assert_eq!(shop.run(&worker, body).await, format!("committed: {HOUR:?}"));
    }
}

#[tokio::test]
async fn a_job_with_a_ttl_waits_for_the_repair_so_that_it_is_not_dropped() {
    let shop = Shop::start().await;
    let (proxy, client) = Proxy::start(&shop.node).await;
    let parts = client.task(&PARTS);
    parts.submit(&0, Submit::default()).await.unwrap();
    client.delete_topic(PARTS.topic()).await.unwrap();
    let transaction = client.transaction().submit(&PARTS, &1, Submit::default().ttl(MOMENT));
    let held_replies = proxy.replies.lock().await;
    let (sent, ()) = tokio::join!(soon(transaction.exec()), async {
        // These commits take longer than that of the transaction would.
        for _ in 0..5 {
            shop.counter("{shop}other").await;
        }
        assert_eq!(shop.client.topic_info(PARTS.topic()).await, Ok(None));
        drop(held_replies);
    });
    sent.unwrap();
    let dead = || parts.jobs(JobFilter::default().state(JobState::Dead));
    wait_until(async || dead().next().await.unwrap().is_some()).await;
}
