//! Jobs, messages and signals in transactions.

use anyhow::Result;
use quorate_client::reply::Reply::{Int, Nil};
use quorate_client::tasks::{Submit, Task, TaskJob};
use quorate_client::testing::TestNode;
use quorate_client::{Cause, Code, Set};

use crate::handles::assert_error;
use crate::support::{HOUR, soon, start};

static SUMS: Task<Vec<f64>, f64, Option<f64>> = Task::new("{shop}sums", HOUR);

#[tokio::test]
async fn a_transaction_submits_sends_and_signals_in_the_shard_of_its_task() -> Result<()> {
    async fn add(mut job: TaskJob<Option<f64>>, mut numbers: Vec<f64>) -> Result<f64> {
        numbers.extend(job.receive("first", None).await?.flatten());
        numbers.extend(job.receive("second", None).await?.flatten());
        numbers.push(job.wait_for("last", None).await?);
        Ok(numbers.iter().sum())
    }
    let node = TestNode::start_with(["--shards=4"]);
    let client = node.client().await;
    let submit = client.transaction().submit(&SUMS, &vec![1.0], Submit::named("sum"));
    let across = ["a", "b", "c"].into_iter().fold(submit.clone(), |tx, key| tx.incr(key, 1));
    assert_eq!(across.exec().await.unwrap_err().code(), Some(Code::CrossSlot));
    let replies = submit.incr("{shop}count", 1).exec().await?.unwrap();
    let job = client.task(&SUMS).find_job("sum").await?.unwrap();
    assert_eq!(replies, [Int(job.id().try_into()?), Int(1)]);
    let messages = client
        .transaction()
        .send_with_id(&SUMS, job.id(), "request", &Some(2.0))
        .send_with_id(&SUMS, job.id(), "request", &Some(100.0))
        .send(&SUMS, job.id(), &Some(4.0))
        .send(&SUMS, job.id() + 1, &Some(100.0))
        .signal(&SUMS, job.id(), "last", &8);
    assert_eq!(messages.exec().await?.unwrap(), [Int(1), Int(0), Int(1), Nil, Int(1)]);
    soon(client.task(&SUMS).worker(add).run_until_empty()).await?;
    assert_eq!(soon(job.result()).await?, 15.0);
    Ok(())
}

#[tokio::test]
async fn a_failed_command_or_a_wrong_value_leaves_nothing() -> Result<()> {
    let (_node, client) = start().await;
    let begin = || client.transaction().set("text", "no number", Set::default());
    for transaction in [
        begin().submit(&SUMS, &vec![], Submit::default()),
        begin().send(&SUMS, 1, &Some(1.0)),
        begin().signal(&SUMS, 1, "go", &()),
    ] {
        assert!(transaction.incr("text", 1).exec().await.unwrap_err().has_cause(Cause::CommandFailed));
    }
    assert_error(begin().submit(&SUMS, &vec![1.0, f64::NAN], Submit::default()).exec().await, "[1]");
    assert_error(client.task(&SUMS).submit(&vec![1.0, f64::NAN], Submit::default()).await, "[1]");
    assert_error(begin().send(&SUMS, 1, &None).send(&SUMS, 1, &Some(1.0)).exec().await, "null");
    assert_error(begin().signal(&SUMS, 1, "go", &f64::NAN).exec().await, "the signal \"go\"");
    assert_eq!(client.get("text").await?, None);
    assert_eq!(client.topic_info(SUMS.topic()).await?.unwrap().messages, 0);
    Ok(())
}
