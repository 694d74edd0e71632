//! Handles: results, states, messages, cancellation and retries.

use std::time::Duration;

use anyhow::Result;
use quorate_client::reply::Reply;
use quorate_client::tasks::{JobFilter, JobState, Reject, Submit, Task, TaskError, TaskJob};
use quorate_client::testing::TestNode;
use quorate_client::{Cause, Client, Connector, Error, Fetch, Options, Publish};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::support::{HOUR, soon, start, wait_until};

pub(crate) static TEXTS: Task<usize, String> = Task::new("texts", HOUR.saturating_mul(24));

/// Runs all jobs. Each returns as many letters as its body says, and a body of 0 is rejected.
pub(crate) async fn work(client: &Client, task: &Task<usize, String>) -> Result<(), TaskError> {
    async fn repeat(_: TaskJob, length: usize) -> Result<String, Reject> {
        if length == 0 { Err(Reject::new("too short")) } else { Ok("x".repeat(length)) }
    }
    soon(client.task(task).worker(repeat).run_until_empty()).await
}

pub(crate) async fn call(client: &Client, line: &str) -> Result<Reply, Error> {
    client.call(line.split(' ').map(str::to_owned)).await
}

#[track_caller]
pub(crate) fn assert_error<T: std::fmt::Debug>(result: Result<T, impl ToString>, phrase: &str) {
    let text = result.expect_err(phrase).to_string();
    assert!(text.contains(phrase), "{text}");
}

#[tokio::test]
async fn a_result_has_a_key_unless_its_event_holds_it() -> Result<()> {
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    let small = texts.submit(&3, Submit::default()).await?;
    let large = texts.submit(&100_000, Submit::default()).await?;
    assert_eq!(small.state().await?.to_string(), "ready");
    assert_eq!(tokio::try_join!(soon(large.result()), work(&client, &TEXTS))?.0.len(), 100_000);
    let ttl = call(&client, &format!("TTL texts{{texts}}:result:{}", large.id())).await?;
    assert!(matches!(ttl, Reply::Int(80_000..)), "{ttl:?}");

    for (id, keys) in [(small.id(), 0), (large.id(), 1)] {
        assert_eq!(call(&client, &format!("DEL texts{{texts}}:result:{id}")).await?, Reply::Int(keys));
    }
    assert_eq!(small.result().await?, "xxx");
    assert_eq!(small.info().await?, None);
    assert_eq!(large.state().await?, JobState::Done);
    assert_error(large.result().await, "too large for the history");
    assert_error(small.send(&1.into()).await, "was done");
    let wrong = client.task(&Task::<usize, u8>::new("texts", HOUR)).job(small.id());
    assert!(matches!(wrong.result().await, Err(TaskError::InvalidValue(_))));
    Ok(())
}

#[tokio::test]
async fn a_handle_says_why_there_is_no_result() -> Result<()> {
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    let job = texts.submit(&0, Submit::default()).await?;
    work(&client, &TEXTS).await?;
    assert!(matches!(job.result().await, Err(TaskError::JobFailed { reason, .. }) if reason == "too short"));
    assert_eq!(job.state().await?, JobState::Dead);
    assert_eq!([job.retry().await?, job.retry().await?], [true, false]);
    assert_eq!([job.cancel().await?, job.cancel().await?], [true, false]);
    assert_eq!(job.state().await?, JobState::Gone);
    assert_error(job.result().await, " s ago");
    assert!(matches!(texts.job(u64::MAX).result().await, Err(TaskError::Client(Error::Refused(_)))));
    for id in [0, 7, i64::MAX.unsigned_abs()] {
        assert!(matches!(texts.job(id).result().await, Err(TaskError::JobGone { .. })), "{id}");
        assert_eq!(texts.job(id).state().await?, JobState::Gone);
    }
    let late = texts.submit(&1, Submit::default().ttl(Duration::from_millis(1))).await?;
    assert_error(soon(late.result()).await, "TTL");
    Ok(())
}

#[tokio::test]
async fn a_name_stays_in_use_until_it_is_forgotten() -> Result<()> {
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    assert!(texts.find_job("für 7").await?.is_none());
    let first = texts.submit(&1, Submit::named("für 7")).await?;
    first.cancel().await?;
    let again = texts.submit(&2, Submit::named("für 7")).await?;
    assert_eq!((first.is_duplicate(), again.is_duplicate(), again.id()), (false, true, first.id()));
    assert!(!first.cancel_and_forget_name().await?);
    assert_eq!(texts.find_job("für 7").await?.unwrap().id(), first.id());
    let next = texts.submit(&3, Submit::named("für 7")).await?;
    assert!(!next.is_duplicate());
    assert_eq!(texts.find_job("für 7").await?.unwrap().id(), next.id());
    for empty in [Submit::named(""), Submit::default().key(""), Submit::default().tenant("")] {
        assert!(texts.submit(&1, empty.clone()).await.is_err(), "{empty:?}");
    }
    Ok(())
}

#[tokio::test]
async fn messages_and_signals_arrive_from_another_tokio_task() -> Result<()> {
    static TALKS: Task<(), String, Option<u8>> = Task::new("talks", HOUR);
    async fn listen(mut job: TaskJob<Option<u8>>, (): ()) -> Result<String> {
        let mut messages = Vec::new();
        for name in ["a", "b", "c", "d"] {
            messages.push(job.receive(name, HOUR).await?.flatten().unwrap_or(0));
        }
        let answer: String = job.wait_for("answer", HOUR).await?;
        let is_late = matches!(job.wait_for::<u8>("late", HOUR).await, Err(TaskError::WaitTimeout { .. }));
        Ok(format!("{messages:?} {answer} {is_late}"))
    }
    let (_node, client) = start().await;
    let talks = client.task(&TALKS);
    let sender = tokio::spawn(async move {
        let job = talks.submit(&(), Submit::default()).await?;
        assert_error(job.send(&None).await, "null");
        job.send(&Some(1)).await?;
        job.send(&Some(1)).await?;
        assert!(job.send_with_id("request", &Some(2)).await?);
        assert!(!job.send_with_id("request", &Some(3)).await?);
        job.time_out_receive().await?;
        assert_eq!([job.signal("answer", "yes").await?, job.signal("answer", "no").await?], [true, false]);
        assert!(job.time_out("late").await?);
        assert_eq!(job.info().await?.unwrap().unread, 4);
        anyhow::Ok(job)
    });
    let job = sender.await??;
    soon(client.task(&TALKS).worker(listen).run_until_empty()).await?;
    assert_eq!(soon(job.result()).await?, "[1, 1, 2, 0] yes true");
    Ok(())
}

#[tokio::test]
async fn results_and_progress_are_in_database_0_of_any_shard() -> Result<()> {
    async fn report(mut job: TaskJob, (): ()) -> Result<u8, TaskError> {
        job.set_progress(50).await?;
        job.wait_for("go", None).await
    }
    let node = TestNode::start_with(["--shards=4"]);
    let first = node.client().await;
    let third = Connector::from_url(node.url())?.database(3).connect().await?;
    for topic in ["a", "b", "c", "{d}jobs"] {
        let task = Task::<(), u8>::new(topic, HOUR).without_history();
        let worker = first.task(&task).worker(report);
        let job = third.task(&task).submit(&(), Submit::default()).await?;
        let other = third.task(&task).submit(&(), Submit::default()).await?;
        assert_eq!(job.progress::<u8>().await?, None);
        soon(worker.run_until_empty()).await?;
        assert_eq!(other.progress().await?, Some(50));
        assert_error(other.progress::<String>().await, "cannot read the progress");
        assert!(other.cancel().await?);
        assert_eq!(other.progress::<u8>().await?, None);
        job.signal("go", &7).await?;
        assert_eq!(tokio::try_join!(soon(job.result()), worker.run_until_empty())?.0, 7);
        assert_eq!(job.state().await?, JobState::Done);
    }
    Ok(())
}

#[tokio::test]
async fn thousands_of_callers_wait_and_dropped_ones_free_their_connections() -> Result<()> {
    let (_node, client) = start().await;
    let job = client.task(&TEXTS).submit(&1, Submit::default()).await?;
    let connections = async || match call(&client, "CLIENT LIST").await {
        Ok(Reply::Bulk(list)) => String::from_utf8_lossy(&list).lines().count(),
        other => panic!("{other:?}"),
    };
    let crowd = async || {
        let jobs = std::iter::repeat_n(job.clone(), 2000);
        let callers: JoinSet<_> = jobs.map(|job| async move { job.result().await }).collect();
        wait_until(async || connections().await >= 5).await;
        callers
    };
    drop(crowd().await);
    // A wait would end by itself after 30 s.
    tokio::time::timeout(Duration::from_secs(20), wait_until(async || connections().await == 1)).await?;
    let callers = crowd().await;
    work(&client, &TEXTS).await?;
    assert_eq!(soon(callers.join_all()).await, vec![Ok("x".to_owned()); 2000]);
    Ok(())
}

#[tokio::test]
async fn a_wait_outlasts_an_outage_and_ends_with_its_client() -> Result<()> {
    let (node, client) = start().await;
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let forward = async || loop {
        let (mut near, _) = proxy.accept().await.unwrap();
        let mut far = TcpStream::connect(node.url().trim_start_matches("quorate://")).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
    };
    let options =
        Options { timeout: Some(Duration::from_millis(200)), retry: Duration::ZERO, ..Options::default() };
    let remote = tokio::select! {
        remote = Client::connect_with([proxy.local_addr()?.to_string()], options) => remote?,
        never = forward() => never,
    };
    let job = remote.task(&TEXTS).job(client.task(&TEXTS).submit(&2, Submit::default()).await?.id());
    let result = tokio::spawn(async move { job.result().await });
    assert!(remote.ping().await.is_err());
    work(&client, &TEXTS).await?;
    tokio::select! {
        result = soon(result) => assert_eq!(result??, "xx"),
        _ = forward() => {}
    }
    let job = client.task(&TEXTS).submit(&2, Submit::default()).await?;
    assert_eq!(tokio::join!(soon(job.result()), client.shutdown()).0, Err(Error::Closed.into()));
    Ok(())
}

#[tokio::test]
async fn retry_and_cancel_include_dead_children() -> Result<()> {
    static PARENTS: Task<(), String> = Task::new("parents", HOUR);
    async fn parent(mut job: TaskJob, (): ()) -> Result<String, TaskError> {
        let child = job.spawn("child", &TEXTS, &0).await?;
        job.result(&child).await
    }
    let (_node, client) = start().await;
    let job = client.task(&PARENTS).submit(&(), Submit::default()).await?;
    soon(client.task(&PARENTS).worker(parent).run_until_empty()).await?;
    let info = client.task(&TEXTS).jobs(JobFilter::default()).next().await?.unwrap();
    assert_eq!(info.parent.map(|parent| (parent.id, parent.name)), Some((job.id(), "child".into())));
    assert!(info.headers.is_empty());
    let child = client.task(&TEXTS).job(info.id);
    work(&client, &TEXTS).await?;
    assert!(job.retry().await?);
    assert_eq!(child.state().await?, JobState::Ready);
    work(&client, &TEXTS).await?;
    assert_eq!(child.state().await?, JobState::Dead);
    assert!(tokio::spawn(async move { job.cancel().await }).await??);
    assert_eq!(child.state().await?, JobState::Gone);
    Ok(())
}

#[tokio::test]
async fn a_family_that_is_too_large_for_one_request_is_cancelled_in_parts() -> Result<()> {
    let (_node, client) = start().await;
    // Each group gets an event with the large body, so a small family is already too much work.
    let body = "x".repeat(16_000);
    call(&client, "QSET leaves HISTORY 1 3600000").await?;
    for group in 0..60 {
        call(&client, &format!("GROUPADD leaves {group}")).await?;
    }
    let job = client.task(&TEXTS).submit(&1, Submit::named("root")).await?;
    for (parents, topic, count) in [("texts", "branches", 3), ("branches", "leaves", 160)] {
        let parent = client.fetch(parents, Fetch::default()).await?[0].id;
        let mut spawns = JoinSet::new();
        for name in 0..count {
            let client = client.clone();
            let line = format!("PUB {topic} {body} PARENT {parents} {parent}@1 {name}");
            spawns.spawn(async move { call(&client, &line).await });
        }
        assert!(spawns.join_all().await.iter().all(Result::is_ok));
    }
    client.reject(&client.fetch("leaves", Fetch::default()).await?[0]).await?;
    client.publish("leaves", "unrelated", Publish::default()).await?;
    let at_once = call(&client, &format!("QREMOVE texts {} DEADCHILDREN", job.id())).await;
    assert!(at_once.unwrap_err().has_cause(Cause::TooLarge));

    assert!(job.cancel_and_forget_name().await?);
    let mut topics = client.topics("*").await?;
    topics.retain(|(_, jobs)| *jobs > 0);
    assert_eq!(topics, [("leaves".into(), 1)]);
    assert_eq!(call(&client, "QFIND texts root").await?, Reply::Nil);
    Ok(())
}

#[tokio::test]
async fn a_unique_job_merges_only_with_one_that_waits_and_has_no_name() -> Result<()> {
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    let unique = || Submit::default().unique("customer:7");
    assert_error(texts.submit(&1, unique().name("a")).await, "both name and unique");
    let named = client.transaction().submit(&TEXTS, &1, unique().name("a"));
    assert_error(named.exec().await, "both name and unique");
    assert_eq!(client.topics("*").await?, []);
    for _ in 0..2 {
        let first = texts.submit(&1, unique()).await?;
        let second = texts.submit(&2, unique()).await?;
        assert_eq!((first.is_duplicate(), second.is_duplicate(), second.id()), (false, true, first.id()));
        client.transaction().submit(&TEXTS, &3, unique()).exec().await?;
        assert_eq!(client.topics("texts").await?[0].1, 1);
        work(&client, &TEXTS).await?;
        assert_eq!(second.result().await?, "x");
    }
    Ok(())
}
