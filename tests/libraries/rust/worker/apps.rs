//! What the shared scenarios in `tests/libraries/apps` do not check of an app.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use quorate_client::reply::Reply;
use quorate_client::tasks::{App, HandlerOptions, Retry, Schedule, Submit, Task, TaskError};
use quorate_client::testing::TestNode;
use quorate_client::{Client, Error, TopicSettings};
use tokio::task::{JoinHandle, JoinSet};

use super::fixture::{Handled, Job, MOMENT, ORDERS, PARTS, Shop, assert_like};
use crate::handles::{assert_error, call};
use crate::proxy::Proxy;
use crate::support::{HOUR, soon, start, wait_until};

/// With the body 0, the first attempt never ends. The result is the attempt and the failures.
async fn handle(job: Job, body: u32) -> Handled {
    job.client().incr("started", 1).await?;
    if body == 0 && job.attempt() == 1 {
        pending::<()>().await;
    }
    Ok(format!("{} {}", job.attempt(), job.failures()))
}

fn both_tasks() -> App {
    App::new().handler(&ORDERS, handle).handler(&PARTS, handle)
}

fn spawn(app: impl Into<Arc<App>>, client: &Client) -> JoinHandle<Result<(), TaskError>> {
    let app = app.into();
    let client = client.clone();
    tokio::spawn(async move { app.run(&client).await })
}

async fn wait_for_count(client: &Client, topic: &str, field: &'static str, count: i64) {
    let wanted = (Reply::Bulk(field.into()), Reply::Int(count));
    let command = format!("QINFO {topic}");
    wait_until(
        async || matches!(call(client, &command).await, Ok(Reply::Map(info)) if info.contains(&wanted)),
    )
    .await;
}

#[tokio::test]
async fn bad_input_fails_before_any_request_and_names_its_task() {
    let (_node, client) = start().await;
    let orders = || App::new().handler(&ORDERS, handle);
    let options = HandlerOptions::default;
    let unselected = |options| orders().handler_with(&PARTS, handle, options).only([ORDERS.topic()]);
    let hourly = || Schedule::every("s", HOUR);
    for (app, pattern) in [
        (App::new(), "the app has no handler"),
        (orders().concurrency(0), "*at least 1"),
        (orders().handler(&ORDERS, handle), "*orders*two handlers"),
        (orders().handler(&Task::new("a.dlq", HOUR), handle), "*a.dlq*must not end"),
        (orders().only([""; 0]), "the list in App::only is empty"),
        (orders().only([PARTS.topic()]), "*parts*no handler"),
        (orders().schedule(&PARTS, hourly(), &1), "*parts*a schedule but no handler"),
        (orders().schedule(&ORDERS, hourly(), &1).schedule(&ORDERS, hourly(), &2), "*orders*two schedules"),
        (orders().schedule(&ORDERS, Schedule::cron("s", "soon"), &1), "*orders*soon"),
        (unselected(options().concurrency(0)), "*parts*concurrency"),
        (unselected(options().lease(Duration::MAX)), "*parts*lease"),
        (unselected(options().time_limit(Duration::ZERO)), "*parts*time_limit"),
    ] {
        assert_like(&soon(app.run(&client)).await.unwrap_err().to_string(), pattern);
        assert_like(&soon(app.run_until_empty(&client)).await.unwrap_err().to_string(), pattern);
        assert!(!app.health().await.alive);
        assert!(app.why_not_alive().is_some());
    }
    assert_eq!(client.topics("*").await.unwrap(), []);
}

#[tokio::test]
async fn the_largest_options_work() -> Result<()> {
    let shop = Shop::start().await;
    let jobs = [shop.submit(1).await, shop.submit(1).await];
    let app = App::new().handler_with(&ORDERS, handle, HandlerOptions::default().time_limit(Duration::MAX));
    soon(app.concurrency(u32::MAX).grace(Duration::MAX).run_until_empty(&shop.client)).await?;
    assert_eq!(soon(jobs[1].result()).await?, "1 0");
    Ok(())
}

#[tokio::test]
async fn a_dropped_run_returns_its_jobs_and_the_app_runs_again_with_another_client() -> Result<()> {
    let shop = Shop::start().await;
    let app = Arc::new(both_tasks());
    let run = spawn(Arc::clone(&app), &shop.client);
    wait_for_count(&shop.client, PARTS.topic(), "waiting", 1).await;
    let running = shop.submit(0).await;
    shop.wait_for_count("started", 1).await;
    let fetched = shop.client.task(&PARTS).submit(&1, Submit::default()).await?;
    assert_error(soon(app.run(&shop.client)).await, "already running");
    assert!(app.health().await.alive);
    assert_eq!(app.why_not_alive(), None);
    run.abort();
    assert!(run.await.is_err());
    assert_eq!(app.health().await.reason.unwrap(), "the app is not running");
    soon(app.run_until_empty(&shop.node.client().await)).await?;
    assert_eq!(soon(running.result()).await?, "2 0");
    assert_like(&soon(fetched.result()).await?, "* 0");
    Ok(())
}

#[tokio::test]
async fn the_shutdown_of_its_client_ends_an_app_without_a_failure() -> Result<()> {
    let shop = Shop::start().await;
    let client = shop.node.client().await;
    let run = spawn(both_tasks(), &client);
    let job = shop.client.task(&PARTS).submit(&0, Submit::default()).await?;
    shop.wait_for_count("started", 1).await;
    client.shutdown().await;
    assert_eq!(soon(run).await?, Err(Error::Closed.into()));
    soon(both_tasks().run_until_empty(&shop.client)).await?;
    assert_eq!(soon(job.result()).await?, "2 0");
    Ok(())
}

#[tokio::test]
async fn tasks_share_one_connection_until_they_would_use_up_its_waiting_requests() -> Result<()> {
    let node = TestNode::start_with(["--shards=4"]);
    for (count, connections) in [(255, 1), (600, 3)] {
        let (proxy, client) = Proxy::start(&node).await;
        let tasks: Vec<_> = (0..count).map(|at| Task::with_topic(format!("{count}-{at}"), HOUR)).collect();
        let locking = async |job: Job, body| {
            job.lock(job.topic()).await?;
            handle(job, body).await
        };
        let app = tasks.iter().fold(App::new().concurrency(8), |app, task| app.handler(task, locking));
        let run = spawn(app.schedule(&tasks[0], Schedule::every("s", 200 * MOMENT), &1), &client);
        for task in &tasks {
            wait_for_count(&client, task.topic(), "waiting", 1).await;
        }
        for task in tasks.iter().step_by(50) {
            assert_like(&soon(client.task(task).submit(&1, Submit::default()).await?.result()).await?, "* 0");
        }
        let started = client.incr("started", 0).await?;
        wait_until(async || client.incr("started", 0).await.unwrap() > started).await;
        assert_eq!(proxy.connections.load(Ordering::Relaxed), connections);
        run.abort();
        wait_until(async || proxy.connections.load(Ordering::Relaxed) == 1).await;
    }
    Ok(())
}

#[tokio::test]
async fn an_idle_detached_task_does_not_hold_up_the_writes_of_its_client() -> Result<()> {
    let shop = Shop::start().await;
    spawn(App::new().handler_with(&ORDERS, handle, HandlerOptions::default().detached()), &shop.client);
    wait_for_count(&shop.client, ORDERS.topic(), "waiting", 1).await;
    let mut writes = JoinSet::new();
    // A session accepts 1024 requests after its oldest unanswered one.
    for client in vec![shop.client.clone(); 2500] {
        writes.spawn(async move { client.incr("writes", 1).await.unwrap() });
    }
    soon(writes.join_all()).await;
    assert_eq!(soon(shop.submit(1).await.result()).await?, "1 0");
    Ok(())
}

#[tokio::test]
async fn a_job_with_a_rate_outlasts_its_lease_while_it_waits_for_a_slot() -> Result<()> {
    let shop = Shop::start().await;
    let mut app = App::new();
    let mut transaction = shop.client.transaction();
    let options = HandlerOptions::default().lease(1500 * MOMENT).time_limit(2000 * MOMENT);
    for task in [&ORDERS, &PARTS] {
        call(&shop.client, &format!("QSET {} RATE 1 3600000", task.topic())).await?;
        app = app.handler_with(task, handle, options.clone());
        transaction = transaction.submit(task, &0, Submit::default());
    }
    spawn(app, &shop.client);
    for task in [&ORDERS, &PARTS] {
        wait_for_count(&shop.client, task.topic(), "waiting", 1).await;
    }
    transaction.exec().await?;
    wait_until(async || shop.logs.text().matches("has failed cause=\"the handler has exceeded").count() == 2)
        .await;
    Ok(())
}

#[tokio::test]
async fn a_test_reports_a_job_by_its_latest_delivery() -> Result<()> {
    let shop = Shop::start().await;
    shop.orders.configure(TopicSettings::default().backoff([HOUR])).await?;
    let app = App::new().handler(&ORDERS, async |job, body| -> Handled {
        match body {
            0 => Err(Retry::after(HOUR, "busy").into()),
            1 if job.attempt() > 1 => Ok(String::new()),
            1 | 2 => Err("broken".into()),
            id => Ok(job.client().task(&ORDERS).job(id.into()).retry().await?.to_string()),
        }
    });
    let run = async || soon(app.run_until_empty(&shop.client)).await;
    shop.submit(0).await;
    run().await?;
    let job = shop.submit(2).await;
    assert!(matches!(run().await, Err(TaskError::DeliveryFailed { .. })));
    job.cancel().await?;
    // The second job ends the backoff of the first.
    shop.submit(shop.submit(1).await.id().try_into()?).await;
    run().await?;
    shop.orders.configure(TopicSettings::default().max_deliver(1)).await?;
    shop.submit(2).await;
    assert_like(&run().await.unwrap_err().to_string(), "*dead letter*orders*broken");
    Ok(())
}

#[tokio::test]
async fn an_app_that_starts_during_an_outage_is_alive_and_not_ready() {
    let (node, client) = start().await;
    drop(node);
    let app = Arc::new(both_tasks());
    spawn(Arc::clone(&app), &client);
    wait_until(async || app.health().await.reason.is_some_and(|reason| reason.contains("set up"))).await;
    let health = app.health().await;
    assert_eq!((health.alive, health.ready), (true, false));
    assert_like(&health.reason.unwrap(), "*orders*not set up yet");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_handler_that_blocks_its_thread_far_beyond_its_time_limit_ends_liveness() {
    let shop = Shop::start().await;
    // The handler ends when the test drops this value, also after a panic.
    let has_started = Arc::new(AtomicBool::new(false));
    let weak = Arc::downgrade(&has_started);
    let block = move |_, _| {
        tokio::task::block_in_place(|| {
            while let Some(has_started) = weak.upgrade() {
                has_started.store(true, Ordering::Relaxed);
                std::thread::sleep(50 * MOMENT);
            }
        });
        std::future::ready(Handled::Ok(String::new()))
    };
    shop.orders.configure(TopicSettings::default().max_deliver(1)).await.unwrap();
    let app = Arc::new(App::new().handler_with(
        &ORDERS,
        block,
        HandlerOptions::default().time_limit(1000 * MOMENT),
    ));
    spawn(Arc::clone(&app), &shop.client);
    shop.submit(1).await;
    wait_until(async || has_started.load(Ordering::Relaxed)).await;
    assert!(app.health().await.alive);
    wait_until(async || !app.health().await.alive).await;
    assert_like(&app.health().await.reason.unwrap(), "*orders*blocks its thread");
    drop(has_started);
    wait_until(async || app.health().await.ready).await;
}

#[tokio::test]
async fn a_handler_lends_its_slot_while_it_waits_for_results() -> Result<()> {
    async fn order(job: Job, _: u32) -> Handled {
        let parts = job.client().task(&PARTS);
        let submit = async |body| parts.submit(&body, Submit::default().key("in turn")).await;
        let (a, b, c) = (submit(1).await?, submit(2).await?, submit(3).await?);
        let results: [String; 3] = tokio::try_join!(a.result(), b.result(), c.result())?.into();
        Ok(results.join(", "))
    }
    async fn part(_: Job, body: u32) -> Handled {
        Ok(body.to_string())
    }
    let (_node, client) = start().await;
    let _running = spawn(App::new().handler(&ORDERS, order).handler(&PARTS, part), &client);
    let order = client.task(&ORDERS).submit(&1, Submit::default()).await?;
    assert_eq!(soon(order.result()).await?, "1, 2, 3");
    Ok(())
}
