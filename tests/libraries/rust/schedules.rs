//! Schedules of tasks.

use std::time::{Duration, UNIX_EPOCH};

use quorate_client::tasks::{Schedule, Submit, Task, TaskError, TaskJob, TaskWorker};
use quorate_client::testing::TestNode;
use quorate_client::{Client, Connector, Fetch, Publish, Set};
use serde_json::{Value, json};

use crate::support::{HOUR, Logs, soon, start, wait_until};

static REPORTS: Task<f64> = Task::new("{r}[x]", HOUR);
const KEY: &str = "{r}[x]:schedule:s";
const TICKS: &str = "{r}[x]:ticks:s";
const OFTEN: Duration = Duration::from_millis(30);
const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Counts its jobs in a key for each body.
fn worker(client: &Client, schedule: Schedule) -> TaskWorker<f64> {
    let count = async |job: TaskJob, body: f64| {
        job.transaction(|tx| tx.incr(format!("{{r}}runs of {body}"), 1));
        anyhow::Ok(())
    };
    client.task(&REPORTS).worker(count).schedule(schedule, &1.5)
}

async fn read(client: &Client, key: &'static str) -> Value {
    let value = client.get(key).await.expect("GET");
    value.map_or(Value::Null, |value| serde_json::from_slice(&value).expect("JSON"))
}

async fn runs(client: &Client) -> u64 {
    read(client, "{r}runs of 1.5").await.as_u64().unwrap_or(0)
}

async fn next_ms(client: &Client) -> u64 {
    read(client, KEY).await["next"].as_u64().unwrap_or(0)
}

async fn wait_for_runs(client: &Client, more: u64) {
    let wanted = runs(client).await + more;
    wait_until(async || runs(client).await >= wanted).await;
}

async fn store(client: &Client, rule: Value, next_ms: u64) {
    client.set(KEY, json!({"rule": rule, "next": next_ms}).to_string(), Set::default()).await.expect("SET");
}

#[tokio::test]
async fn many_workers_give_one_job_for_all_missed_times_even_with_a_new_rule() {
    let (node, client) = start().await;
    store(&client, json!({"every": 1000}), 5000).await;
    for tick in ["4000", "5000", "5000"] {
        client.publish(TICKS, tick, Publish::default()).await.unwrap();
    }
    let has_one_tick = async || client.topics("*ticks:s").await.unwrap()[0].1 == 1;
    let run = async || {
        let is_done = wait_until(async || runs(&client).await > 0 && has_one_tick().await);
        worker(&node.client().await, Schedule::every("s", CENTURY)).run_until(is_done).await
    };
    tokio::try_join!(run(), run(), run()).unwrap();
    worker(&client, Schedule::every("s", OFTEN)).run_until_empty().await.unwrap();
    assert_eq!(runs(&client).await, 1);
    let period_ms = CENTURY.as_millis();
    assert_eq!(read(&client, KEY).await, json!({"rule": {"every": period_ms}, "next": period_ms}));
}

#[tokio::test]
async fn clients_of_all_databases_share_list_and_remove_schedules() {
    let node = TestNode::start_with(["--shards=3"]);
    let client = Connector::from_url(node.url()).unwrap().database(3).connect().await.unwrap();
    let reports = client.task(&REPORTS);
    let has_both =
        wait_until(async || runs(&client).await >= 3 && reports.schedules().await.unwrap().len() == 2);
    worker(&client, Schedule::every("often", OFTEN))
        .schedule(Schedule::cron("s", "@yearly").time_zone("Asia/Kolkata"), &2.0)
        .run_until(has_both)
        .await
        .unwrap();
    let stored = read(&node.client().await, KEY).await;
    assert_eq!(stored["rule"], json!({"cron": "0 0 1 1 *", "timezone": "Asia/Kolkata"}));
    let next = Duration::from_millis(stored["next"].as_u64().unwrap());
    assert_eq!(next.as_secs() % (24 * 3600), (18 * 60 + 30) * 60);

    let [often, yearly] = reports.schedules().await.unwrap().try_into().unwrap();
    assert_eq!((&*often.name, often.every, &*often.time_zone), ("often", Some(OFTEN), "UTC"));
    assert_eq!((yearly.cron.as_deref(), yearly.next), (Some("0 0 1 1 *"), UNIX_EPOCH + next));
    assert!(reports.remove_schedule("s").await.unwrap());
    assert!(!reports.remove_schedule("s").await.unwrap());
    assert_eq!(reports.schedules().await.unwrap().len(), 1);
    assert_eq!(client.purge(TICKS).await.unwrap(), 0);
}

#[tokio::test]
async fn without_overlap_one_job_runs_and_one_waits() {
    let (_node, client) = start().await;
    let times_pass = async {
        wait_until(async || client.topics("{r}?x?").await.unwrap().iter().any(|topic| topic.1 >= 2)).await;
        for _ in 0..3 {
            let before = next_ms(&client).await;
            wait_until(async || next_ms(&client).await > before).await;
        }
        assert_eq!(client.topics("{r}?x?").await.unwrap()[0].1, 2);
    };
    let hangs = client.task(&REPORTS).worker(|_, _| std::future::pending::<anyhow::Result<()>>());
    let hangs = hangs.schedule(Schedule::every("s", OFTEN).without_overlap(), &1.5);
    hangs.concurrency(4).grace(Duration::ZERO).run_until(times_pass).await.unwrap();
    let jobs = client.fetch(REPORTS.topic(), Fetch::default()).await.unwrap();
    assert_eq!(jobs[0].headers["quorate-result"], "3600000");
}

#[tokio::test]
async fn the_old_rule_returns_when_the_workers_of_a_new_rule_have_left() {
    let (_node, client) = start().await;
    let deploy_and_roll_back = async {
        wait_for_runs(&client, 1).await;
        let is_replaced = wait_until(async || u128::from(next_ms(&client).await) == CENTURY.as_millis());
        worker(&client, Schedule::every("s", CENTURY)).run_until(is_replaced).await.unwrap();
        wait_until(async || read(&client, KEY).await["rule"] == json!({"every": 30})).await;
        wait_for_runs(&client, 2).await;
    };
    worker(&client, Schedule::every("s", OFTEN)).run_until(deploy_and_roll_back).await.unwrap();
}

#[tokio::test]
async fn a_schedule_outlasts_a_wrong_clock_a_damaged_key_and_its_removal() {
    let logs = Logs::capture();
    let (_node, client) = start().await;
    store(&client, json!({"every": 30}), 1 << 50).await;
    let damage = async {
        wait_for_runs(&client, 1).await;
        store(&client, json!({"every": 0}), 1).await;
        logs.wait_for("other than a schedule; delete it").await;
        let error = soon(worker(&client, Schedule::every("s", OFTEN)).run()).await.unwrap_err();
        assert!(error.to_string().contains("other than a schedule; delete it"), "{error}");
        assert!(client.task(&REPORTS).remove_schedule("s").await.unwrap());
        wait_until(async || next_ms(&client).await > 0).await;
        wait_for_runs(&client, 2).await;
    };
    worker(&client, Schedule::every("s", OFTEN)).run_until(damage).await.unwrap();
}

#[tokio::test]
async fn a_wrong_schedule_is_refused_before_anything_is_stored() {
    let (_node, client) = start().await;
    let valid = worker(&client, Schedule::every("s", HOUR));
    for (schedule, phrase) in [
        (Schedule::every("", HOUR), "needs a name"),
        (Schedule::every("s", OFTEN), "two schedules"),
        (Schedule::every("n".repeat(1010), HOUR), "shorten"),
        (Schedule::every("t", Duration::ZERO), "at least 1 ms"),
        (Schedule::every("t", Duration::MAX), "year 10000"),
        (Schedule::every("t", HOUR).time_zone("Japan"), "use Schedule::cron"),
        (Schedule::cron("t", "0 0 3 * * *"), "five fields"),
        (Schedule::cron("t", "0 24 * * *"), "is invalid"),
        (Schedule::cron("t", "0 0 30 2 *"), "has no next run"),
        (Schedule::cron("t", "@daily").time_zone("Berlin"), "Europe/Berlin"),
    ] {
        let wrong = valid.clone().schedule(schedule, &1.0);
        let error = wrong.run_until_empty().await.unwrap_err();
        assert!(error.to_string().contains(phrase), "{error}");
        assert_eq!(soon(wrong.run()).await, Err(error));
    }
    let result = soon(valid.schedule(Schedule::every("t", HOUR), &f64::NAN).run()).await;
    assert!(matches!(result, Err(TaskError::InvalidValue(_))), "{result:?}");
    assert_eq!(client.topics("*").await.unwrap(), []);
}

#[tokio::test]
async fn a_late_job_has_its_planned_time_and_other_jobs_have_none() {
    const HEADER: &str = "quorate-scheduled";
    let (_node, client) = start().await;
    let reports = client.task(&REPORTS);
    reports.submit(&0.0, Submit::default().header(HEADER, "7")).await.unwrap();
    for header in ["", "soon", "-1", "+1", "1.5", "253402300800000", "99999999999999999999"] {
        client.publish(REPORTS.topic(), "0", Publish::default().header(HEADER, header)).await.unwrap();
    }
    store(&client, json!({"every": 1000}), 5000).await;
    let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let worker = reports
        .worker(move |job, _| std::future::ready(sender.send((job.scheduled_at(), job.headers().len()))));
    let check = async {
        for _ in 0..8 {
            assert_eq!(seen.recv().await, Some((None, 0)));
        }
        assert_eq!(seen.recv().await, Some((Some(UNIX_EPOCH + Duration::from_secs(5)), 0)));
    };
    worker.schedule(Schedule::every("s", CENTURY), &1.5).run_until(soon(check)).await.unwrap();
}

#[tokio::test]
async fn a_run_that_other_time_zone_data_has_planned_is_not_repeated() {
    const DAY_MS: u64 = 86_400_000;
    let (_node, client) = start().await;
    let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let own_ms = (now_ms / 3_600_000 + 2) * 3_600_000;
    let cron = format!("0 {} * * *", own_ms % DAY_MS / 3_600_000);
    let rule = json!({"cron": cron, "timezone": "Africa/Abidjan"});
    let daily = worker(&client, Schedule::cron("s", cron).time_zone("Africa/Abidjan"));
    store(&client, rule, now_ms).await;
    let is_idle_again = wait_until(async || {
        runs(&client).await > 0
            && client.topic_info(TICKS).await.unwrap().is_some_and(|info| info.groups[0].waiting > 0)
    });
    daily.run_until(is_idle_again).await.unwrap();
    assert_eq!((runs(&client).await, next_ms(&client).await), (1, own_ms + DAY_MS));
}
