//! Searches of jobs and of the history, and the limits of tenants.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use quorate_client::tasks::{
    HistoryFilter, JobFilter, JobOutcome, JobState, Retry, Submit, TaskError, TaskJob, TenantSettings,
};
use quorate_client::{Cause, Publish};

use crate::handles::{TEXTS, assert_error, work};
use crate::support::{HOUR, soon, start};

#[tokio::test]
async fn a_search_follows_its_pages_and_applies_each_filter() -> Result<()> {
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    let bodies = async |filter| -> Result<Vec<usize>, TaskError> {
        tokio::spawn(texts.jobs(filter).collect()).await.unwrap()?.iter().map(|job| job.body()).collect()
    };
    let all = JobFilter::default;
    assert!(bodies(all()).await?.is_empty());
    texts.submit(&0, Submit::default()).await?;
    work(&client, &TEXTS).await?;
    let options = |body| match body {
        120 => Submit::default().tenant("acme"),
        130 => Submit::default().key("cart"),
        140 => Submit::default().delay(HOUR),
        _ => Submit::default(),
    };
    (1..250).fold(client.transaction(), |tx, body| tx.submit(&TEXTS, &body, options(body))).exec().await?;
    assert_eq!(bodies(all()).await?, Vec::from_iter(1..250));
    assert_eq!(bodies(all().tenant("acme")).await?, [120]);
    assert_error(bodies(all().tenant("")).await, "tenant");
    assert_eq!(bodies(all().key("cart")).await?, [130]);
    assert_eq!(bodies(all().state(JobState::Delayed)).await?, [140]);
    assert_eq!(bodies(all().contains("249")).await?, [249]);
    assert_eq!(bodies(all().state(JobState::Dead).contains("SHORT")).await?, [0]);
    assert_error(bodies(all().state(JobState::Done)).await, "search its history");
    Ok(())
}

#[tokio::test]
async fn a_job_shows_its_options_and_a_foreign_job_does_not_end_a_search() -> Result<()> {
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    client.publish("texts", "no JSON", Publish::default().key(&b"\xff"[..])).await?;
    let options = Submit::named("n").key("k").tenant("t").priority(7).delay(HOUR);
    let id = texts.submit(&1, options.header("trace", "1").header("quorate-identity", "copied")).await?.id();
    let [foreign, job] = texts.jobs(JobFilter::default()).collect().await?.try_into().unwrap();
    assert_error(foreign.body::<usize>(), "cannot read the body");
    assert_eq!([job.name, job.key, job.tenant, job.waits_for].map(Option::unwrap), ["n", "k", "t", "time"]);
    assert_eq!((job.id, job.priority, job.headers), (id, 7, [("trace".into(), "1".into())].into()));
    let stored = client.job_info("texts", id).await?.unwrap().headers;
    assert_eq!(Vec::from_iter(stored.keys()), ["quorate-result", "trace"]);
    Ok(())
}

#[tokio::test]
async fn the_history_has_typed_values_and_applies_each_filter() -> Result<()> {
    async fn fail_once(mut job: TaskJob, _: usize) -> Result<String> {
        anyhow::ensure!(job.attempt() > 1, Retry::after(Duration::ZERO, "no truck"));
        job.receive("note", None).await?;
        Ok(job.step("ship", async |_| Ok("shipped".to_owned())).await?)
    }
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    texts.submit(&1, Submit::default()).await?.cancel().await?;
    let job = texts.submit(&2, Submit::named("n").key("k").tenant("t")).await?;
    job.send_with_id("request", &1.into()).await?;
    soon(texts.worker(fail_once).run_until(job.result())).await?;

    let [done, failed] = job.history().collect().await?.try_into().unwrap();
    assert_eq!((done.id, done.body()?, done.result()?), (job.id(), Some(2), Some("shipped".to_owned())));
    assert_error(done.result::<u8>(), "cannot read the result");
    let mut entries: Vec<_> =
        done.entries.iter().map(|entry| format!("{} {}", entry.kind, entry.name)).collect();
    entries.sort();
    assert_eq!(entries, ["message request", "receive note", "step ship"]);
    assert_eq!((failed.reason.as_deref(), failed.body::<usize>()?), (Some("no truck"), None));

    let all = HistoryFilter::default;
    let only_done = || all().outcome(JobOutcome::Done);
    let just_after = done.ended_at + Duration::from_nanos(1);
    for (filter, expected) in [
        (all().since(UNIX_EPOCH - HOUR), "done failed removed"),
        (all().until(UNIX_EPOCH), ""),
        (all().name("n"), "done failed"),
        (all().key("k"), "done failed"),
        (all().tenant("t"), "done failed"),
        (all().contains("TRUCK"), "failed"),
        (only_done().since(done.ended_at).until(just_after), "done"),
        (only_done().since(just_after), ""),
        (only_done().until(done.ended_at), ""),
    ] {
        let events = texts.history(filter.clone()).collect().await?;
        let outcomes: Vec<_> = events.iter().map(|event| event.outcome.name()).collect();
        assert_eq!(outcomes.join(" "), expected, "{filter:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_tenant_has_limits_and_a_pause() -> Result<()> {
    let (_node, client) = start().await;
    let texts = client.task(&TEXTS);
    let none = TenantSettings::default;
    let submit = async || texts.submit(&1, Submit::default().tenant("acme")).await;
    assert_eq!(texts.tenants().next().await?, None);
    texts.configure_tenant("*", none().rate(5, HOUR).max_leased(2).max_len(1)).await?;
    let job = submit().await?;
    assert!(matches!(submit().await, Err(TaskError::Client(error)) if error.has_cause(Cause::TenantFull)));
    for (settings, limits) in [
        (none(), (Some((5, HOUR)), Some(2), Some(1))),
        (none().rate_off().max_leased_off().max_len_off(), (None, None, None)),
        (none().max_len(9).reset(), (Some((5, HOUR)), Some(2), Some(9))),
    ] {
        texts.configure_tenant("acme", settings).await?;
        let acme = texts.tenants().next().await?.unwrap();
        assert_eq!((acme.rate, acme.max_leased, acme.max_len), limits);
    }
    texts.pause_tenant("acme").await?;
    let acme = texts.tenants().next().await?.unwrap();
    assert_eq!((&*acme.tenant, acme.ready, acme.held_by.as_deref()), ("acme", 1, Some("pause")));
    texts.resume_tenant("acme").await?;
    work(&client, &TEXTS).await?;
    assert_eq!(job.state().await?, JobState::Done);
    Ok(())
}
