//! The set-up of a task's topic: after QDEL, without rights, on a full node and at an old level.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use quorate_client::reply::Reply;
use quorate_client::tasks::{HistoryFilter, JobState, Submit, Task, TaskError};
use quorate_client::testing::TestNode;
use quorate_client::{Cause, Client, Connector, Publish, Set, TopicSettings};

use crate::handles::{TEXTS, assert_error, call, work};
use crate::support::{HOUR, Logs, start, wait_until};

#[tokio::test]
async fn each_way_to_a_job_sets_the_topic_up_again_and_never_shortens_it() -> Result<()> {
    let (_node, client) = start().await;
    let topic = async || client.topic_info("texts").await.unwrap().unwrap();
    for _ in 0..2 {
        client.delete_topic("texts").await?;
        client.task(&TEXTS).submit(&1, Submit::default()).await?;
        assert_eq!(topic().await.dedup, 24 * HOUR);
        client.delete_topic("texts").await?;
        client.transaction().submit(&TEXTS, &1, Submit::default()).exec().await?;
        assert_eq!(topic().await.dedup, 24 * HOUR);
    }
    client.task(&TEXTS).configure(TopicSettings::default().max_deliver(3)).await?;
    for keep in [48 * HOUR, HOUR] {
        client.task(&Task::<u8>::new("texts", keep)).submit(&1, Submit::default()).await?;
        assert_eq!((topic().await.dedup, topic().await.max_deliver), (48 * HOUR, 3));
    }
    Ok(())
}

#[tokio::test]
async fn a_wrong_declaration_stores_nothing() -> Result<()> {
    let (_node, client) = start().await;
    for (topic, keep, phrase) in [
        ("a", Duration::ZERO, "keep"),
        ("a", Duration::MAX, "keep"),
        ("a.dlq", HOUR, ".dlq"),
        ("a{}", HOUR, "a tag such as {shop}"),
    ] {
        let task = Task::<u8>::new(topic, keep);
        assert_error(client.task(&task).submit(&1, Submit::default()).await, phrase);
        assert_error(client.transaction().submit(&task, &1, Submit::default()).exec().await, phrase);
    }
    assert_eq!(client.topics("*").await?, []);
    Ok(())
}

#[tokio::test]
async fn history_off_stays_with_one_warning_and_results_keep_their_keys() -> Result<()> {
    let logs = Logs::capture();
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    texts.submit(&1, Submit::default()).await?;
    call(&client, "QSET texts HISTORY OFF").await?;
    let job = texts.submit(&2, Submit::default()).await?;
    work(&client, &TEXTS).await?;
    assert_eq!(job.result().await?, "xx");
    assert_eq!(texts.history(HistoryFilter::default()).next().await?, None);
    let ttl = call(&client, &format!("TTL texts{{texts}}:result:{}", job.id())).await?;
    assert!(matches!(ttl, Reply::Int(80_000..)), "{ttl:?}");
    assert_eq!(logs.text().matches("an operator has switched it off").count(), 1);
    Ok(())
}

/// Starts a node with logins, and returns the client of an admin.
async fn start_with_users() -> Result<(TestNode, Client)> {
    let server = PathBuf::from(std::env::var("QUORATE_SERVER_BINARY")?);
    let keys = std::env::temp_dir().join(format!("quorate-test-keys-{}", std::process::id()));
    assert!(Command::new(&server).arg("init").arg(&keys).arg("--nodes=localhost").output()?.status.success());
    let secret = format!("--secret-file={}/secret", keys.display());
    let node = TestNode::start_with([&secret]);
    // The login as root needs the feature `tls`, which these tests do without.
    let added = Command::new(server.with_file_name("quorate"))
        .args([&node.url().replace("quorate://", "--server="), &secret])
        .args(["ACL", "SETUSER", "ops", "on", ">the-long-password-of-ops", "~*", "&*", "+@all"])
        .output()?;
    std::fs::remove_dir_all(keys)?;
    assert!(added.status.success(), "{added:?}");
    let admin = Connector::from_url(node.url())?.login("ops", "the-long-password-of-ops").connect().await?;
    Ok((node, admin))
}

#[tokio::test]
async fn a_user_without_rights_learns_what_is_missing() -> Result<()> {
    let (node, admin) = start_with_users().await?;
    call(&admin, "ACL SETUSER shop on >a-long-password-too ~texts* +@all -qset -qhistory -del").await?;
    let shop = Connector::from_url(node.url())?.login("shop", "a-long-password-too").connect().await?;
    let texts = shop.task(&TEXTS);

    let command = "quorate QSET 'texts' DEDUP 86400000 HISTORY 67108864 86400000 ONEXPIRY DEAD ATLEAST";
    assert_error(texts.submit(&1, Submit::default()).await, command);
    assert_error(shop.transaction().submit(&TEXTS, &1, Submit::default()).exec().await, command);
    assert_error(work(&shop, &TEXTS).await, command);
    assert_eq!(admin.topics("*").await?, []);

    call(&admin, "QSET texts DEDUP 86400000 HISTORY 9 86400000 ONEXPIRY DEAD").await?;
    assert!(texts.submit(&1, Submit::default()).await?.cancel().await?);
    let small = texts.submit(&1, Submit::default()).await?;
    let job = texts.submit(&70_000, Submit::default()).await?;
    work(&shop, &TEXTS).await?;
    assert_eq!(small.result().await?, "x");
    // A history of nine events cannot replace the key.
    assert_eq!(call(&admin, &format!("DEL texts{{texts}}:result:{}", small.id())).await?, Reply::Int(1));
    assert_eq!(small.result().await?, "x");
    call(&admin, &format!("DEL texts{{texts}}:result:{}", job.id())).await?;
    assert_error(job.result().await, "qhistory");
    let without_history = shop.task(&TEXTS.clone().without_history());
    assert_eq!(without_history.job(job.id()).state().await?, JobState::Gone);
    assert_error(without_history.job(job.id()).result().await, "has expired");

    // The job is stored before the client learns that the settings are gone.
    let logs = Logs::capture();
    admin.delete_topic("texts").await?;
    shop.transaction().submit(&TEXTS, &1, Submit::default()).exec().await?;
    assert!(logs.text().contains(command));
    Ok(())
}

#[tokio::test]
async fn a_full_node_still_reports_a_duplicate() -> Result<()> {
    static FILES: Task<String> = Task::new("files", HOUR);
    let node = TestNode::start_with(["--max-memory=128m"]);
    let client = node.client().await;
    let body = "x".repeat(100_000);
    let with_id = || Publish::default().id("id");
    let named = client.task(&FILES).submit(&body, Submit::named("name")).await?.id();
    let plain = client.publish("files", "", with_id()).await?;
    let refuses = async |name| {
        let new = client.task(&FILES).submit(&body, Submit::named(name)).await;
        matches!(new, Err(TaskError::Client(error)) if error.has_cause(Cause::MemoryFull))
    };
    // A full node can find room again, so this repeats until it was full before and after.
    let mut round = 0;
    wait_until(async || {
        round += 1;
        let filler = client.set(format!("filler {round}"), vec![0; 1 << 20], Set::default()).await;
        if filler.is_ok() || !refuses(format!("before {round}")).await {
            return false;
        }
        // The second task must first change the settings of the topic.
        for task in [&FILES, &Task::new("files", round * HOUR)] {
            let again = client.task(task).submit(&body, Submit::named("name")).await.unwrap();
            assert_eq!((again.id(), again.is_duplicate()), (named, true));
        }
        assert_eq!(client.publish("files", body.clone(), with_id()).await, Ok(plain));
        let again = client.publish_full("files", body.clone(), with_id()).await.unwrap();
        assert_eq!((again.id, again.is_duplicate), (plain, true));
        refuses(format!("after {round}")).await
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn a_worker_warns_once_of_progress_that_does_not_fit() -> Result<()> {
    static COPIES: Task<u32> = Task::new("copies", HOUR);
    let node = TestNode::start_with(["--store-max-memory=1m"]);
    let copies = node.client().await.task(&COPIES);
    let logs = Logs::capture();
    let worker = copies.worker(async |job, _| job.set_progress("x".repeat(1 << 20)).await);
    let jobs = [copies.submit(&1, Submit::default()).await?, copies.submit(&2, Submit::default()).await?];
    worker.run_until_empty().await?;
    assert_eq!(logs.text().matches("the progress of a job is not stored").count(), 1);
    for job in jobs {
        assert_eq!(job.state().await?, JobState::Done);
    }
    Ok(())
}
