//! The activities for the tables and the deploy.

use std::time::Duration;

use quorate_client::{Error, Job, JobError, JobState, Lock, Publish, Set, TopicSettings, Transaction};

use crate::{Activity, PAUSE, millis};

pub(crate) const PLANNED: &str = "a planned failure";
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

impl Activity {
    pub(crate) async fn obey(&self, lease: Duration, limit: Duration) -> Result<(), Error> {
        let worker = self.client.worker(self.name.clone()).lease(lease);
        let worker = if limit.is_zero() { worker } else { worker.time_limit(limit) };
        worker.run_until(self.stopped(), take_steps).await
    }

    pub(crate) async fn ask(&self, body: &str) -> Result<(), Error> {
        let name = &self.name;
        let id = self.client.publish(name.clone(), body.to_owned(), Publish::default()).await?;
        println!("submitted {name} {id}");
        match self.client.wait_for_job(name.clone(), id, HOUR).await? {
            Some(job) if job.state == JobState::Dead => {
                println!("answer {name} failed {}", String::from_utf8_lossy(&job.reason.unwrap_or_default()));
            }
            Some(_) => return Err(Error::Timeout),
            None => println!("answer {name} gone"),
        }
        Ok(())
    }

    pub(crate) async fn attempt(&self, call: &str, value: &str, unit: &str) -> Result<(), Error> {
        let result =
            if unit == "ms" { self.with_time(call, value).await } else { self.with_count(call, value).await };
        self.report_verdict(result)
    }

    pub(crate) fn report_verdict(&self, result: Option<Result<(), Error>>) -> Result<(), Error> {
        let verdict = match result {
            None => "unable",
            Some(Ok(())) => "accepted",
            Some(Err(error)) if error.code().is_some() || matches!(error, Error::Usage(_)) => "refused",
            Some(Err(error)) => return Err(error),
        };
        println!("attempted {} {verdict}", self.name);
        Ok(())
    }

    /// Returns `None` if the library has no such call, or its type no such value.
    async fn with_time(&self, call: &str, value: &str) -> Option<Result<(), Error>> {
        let time = time_of(value)?;
        let (client, name, settings) = (&self.client, self.name.clone(), TopicSettings::default());
        let expiry = Set::default().expires_in(time);
        Some(match call {
            "set_ttl" => client.set(name, "", expiry).await.map(drop),
            "transaction_ttl" => client.transaction().set(name, "", expiry).exec().await.map(drop),
            "expire" => client.expire(name, time).await.map(drop),
            "delay" => client.publish(name, "", Publish::default().delay(time)).await.map(drop),
            "message_ttl" => client.publish(name, "", Publish::default().ttl(time)).await.map(drop),
            "lock_ttl" => client.lock(name, Lock::owned_by("driver").ttl(time)).await.map(drop),
            "backoff" => client.set_topic(name, settings.backoff([time])).await,
            "dedup" => client.set_topic(name, settings.dedup(time)).await,
            "rate_time" => client.set_topic(name, settings.rate(7, time)).await,
            _ => return None,
        })
    }

    async fn with_count(&self, call: &str, value: &str) -> Option<Result<(), Error>> {
        let (client, name, settings) = (&self.client, self.name.clone(), TopicSettings::default());
        let lock = Lock::owned_by("driver").ttl(HOUR);
        Some(match call {
            "increment" => client.incr(name, value.parse().ok()?).await.map(drop),
            "priority" => {
                client.publish(name, "", Publish::default().priority(value.parse().ok()?)).await.map(drop)
            }
            "slots" => client.lock(name, lock.slots(value.parse().ok()?)).await.map(drop),
            "max_failures" => client.set_topic(name, settings.max_deliver(value.parse().ok()?)).await,
            "max_length" => client.set_topic(name, settings.max_len(value.parse().ok()?)).await,
            "key_limit" => client.set_topic(name, settings.key_limit(value.parse().ok()?)).await,
            "max_leased" => client.set_topic(name, settings.max_leased(value.parse().ok()?)).await,
            "rate" => client.set_topic(name, settings.rate(value.parse().ok()?, HOUR)).await,
            _ => return None,
        })
    }

    pub(crate) async fn serve(&self, is_old: bool) -> Result<(), Error> {
        let worker = self.client.worker(self.name.clone()).concurrency(4).grace(millis("500"));
        let handler = move |job: Job| async move {
            let topic = str::from_utf8(&job.topic)?;
            let field = str::from_utf8(&job.body)?.trim_start_matches("{\"order\": ").trim_end_matches('}');
            let order: u64 = if is_old { field } else { field.trim_matches('"') }.parse()?;
            if is_old && order == 0 {
                println!("hangs {topic}");
                job.over().await;
            }
            Ok(job.transaction().incr(format!("{topic}:done:{order}"), 1))
        };
        worker.run_until(self.stopped(), handler).await
    }
}

/// Takes milliseconds. Returns `None` if no `Duration` has this value.
pub(crate) fn time_of(value: &str) -> Option<Duration> {
    let (whole, fraction) = value.split_once('.').unwrap_or((value, "0"));
    let micros = Duration::from_micros(format!("{fraction:0<3}").parse().ok()?);
    Some(Duration::from_millis(whole.parse().ok()?) + micros)
}

/// The plain worker has no traces. So the scenario only learns that the handler has ended.
struct EndOfHandler(String);

impl Drop for EndOfHandler {
    fn drop(&mut self) {
        println!("outcome {} unknown", self.0);
    }
}

async fn take_steps(job: Job) -> Result<Transaction, JobError> {
    let topic = str::from_utf8(&job.topic)?;
    let _end = EndOfHandler(topic.to_owned());
    let origin = job.dead_letter().map(|letter| {
        [&letter.topic[..], &letter.group, letter.reason.as_deref().unwrap_or_default()].join(&b' ')
    });
    println!("obeys {topic} {}", String::from_utf8_lossy(&origin.unwrap_or_default()));
    let mut transaction = job.transaction();
    for step in str::from_utf8(&job.body)?.split('+') {
        let (step, days) = step.split_once('-').unwrap_or((step, ""));
        let delay = days.parse().map_or(HOUR, |days: u32| HOUR * 24 * days);
        let next = format!("{topic}:next");
        match step {
            "write" => transaction = transaction.incr(format!("{topic}:done"), 1),
            "forward" => transaction = transaction.publish(next, "", Publish::default()),
            "share" => transaction = transaction.publish(next, "", Publish::default().tenant("acme")),
            "headers" => {
                let options =
                    (0..33).fold(Publish::default(), |all, number| all.header(format!("h{number}"), ""));
                transaction = transaction.publish(next, "", options);
            }
            "watch" => transaction = transaction.watch(format!("{topic}:watched"), 0),
            "fence" => {
                transaction = transaction.command(["FENCE".into(), format!("{topic}:lock"), "1".into()])
            }
            "lock" => println!("locked {topic} {}", job.lock(format!("{topic}:lock")).await?),
            "gate" => {
                while job.client().exists([format!("{topic}:gate")]).await? == 0 {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            "hang" => job.over().await,
            "raise" => return Err(PLANNED.into()),
            "reject" => return Err(JobError::Reject(PLANNED.into())),
            "retry" => return Err(JobError::Retry(delay)),
            "postpone" => return Err(JobError::Postpone(delay)),
            _ => {}
        }
    }
    Ok(transaction)
}
