//! A worker checks its options when it starts, and stops soon without a cluster.

use std::time::Duration;

use quorate_client::tasks::{Schedule, Submit, Task, TaskWorker};
use quorate_client::{Client, Error};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::support::{HOUR, soon, start};

static JOBS: Task<()> = Task::new("jobs", HOUR);

fn worker(client: &Client) -> TaskWorker<()> {
    client.task(&JOBS).worker(async |_, ()| Ok::<(), Error>(()))
}

#[tokio::test]
async fn a_wrong_option_is_named() {
    let (_node, client) = start().await;
    for (wrong, phrase) in [
        (worker(&client).lease(Duration::ZERO), "lease must be 1 ms to 30 days"),
        (worker(&client).lease(Duration::from_nanos(30)), "lease must be"),
        (worker(&client).lease(Duration::MAX), "lease must be"),
        (worker(&client).concurrency(0), "concurrency must be"),
        (worker(&client).time_limit(Duration::ZERO), "time_limit must be"),
    ] {
        let error = soon(wrong.run()).await.unwrap_err();
        assert!(error.to_string().contains(phrase), "{error}");
    }
}

#[tokio::test]
async fn the_largest_options_work() {
    let (_node, client) = start().await;
    let job = client.task(&JOBS).submit(&(), Submit::default()).await.unwrap();
    let largest = worker(&client).lease(30 * 24 * HOUR).concurrency(u32::MAX);
    soon(largest.grace(Duration::MAX).time_limit(Duration::MAX).run_until_empty()).await.unwrap();
    soon(job.result()).await.unwrap();
}

#[tokio::test]
async fn an_idle_worker_stops_soon_while_no_node_answers() {
    let (node, direct) = start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (stop, stopped) = oneshot::channel();
    let running = tokio::spawn(async move {
        let client = Client::connect([address]).await?;
        let yearly = Schedule::cron("yearly", "@yearly");
        worker(&client).detached().schedule(yearly, &()).run_until(stopped).await
    });
    let (mut from_worker, _) = listener.accept().await.unwrap();
    let mut to_node = TcpStream::connect(node.url().trim_start_matches("quorate://")).await.unwrap();
    let is_idle_again = async {
        direct.task(&JOBS).submit(&(), Submit::default()).await.unwrap().result().await.unwrap();
        // No state of the node shows that the worker has read the reply to its commit.
        for _ in 0..20 {
            direct.incr("round trips", 1).await.unwrap();
        }
    };
    tokio::select! {
        ended = copy_bidirectional(&mut from_worker, &mut to_node) => panic!("{ended:?}"),
        () = soon(is_idle_again) => {}
    }
    stop.send(()).unwrap();
    timeout(Duration::from_secs(5), running).await.expect("the worker still waits").unwrap().unwrap();
}
