//! Reads one job, or says why there is none.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::shown_as;

use crate::cells;
use crate::error::{CliError, NO_JOB};
use crate::fields::{number, number_in};
use crate::pages::{Pages, unknown_topic};

pub(super) async fn get(
    client: &Client,
    topic: &Bytes,
    id: u64,
    max_body: Option<u64>,
) -> Result<Reply, Error> {
    let limit = max_body.into_iter().flat_map(|max| ["MAXBODY".into(), Bytes::from(max.to_string())]);
    client.call(["QGET".into(), topic.clone(), id.to_string().into()].into_iter().chain(limit)).await
}

/// Returns the first id of the job that has this name, or that had it last.
pub(super) async fn id_of_name(client: &Client, topic: &Bytes, name: &Bytes) -> Result<u64, CliError> {
    for name in [name.clone()].into_iter().chain(shown_as(name, false)) {
        if let Some(id) = number(&client.call(["QFIND".into(), topic.clone(), name.clone()]).await?) {
            return Ok(id);
        }
        let mut events =
            Pages::new(client, "QHISTORY", topic).option("NAME", Some(&name)).option("MAXBODY", Some(b"0"));
        while let Some(page) = events.next(1).await? {
            if let Some(id) = page.first().and_then(|event| number_in(event, "first_id")) {
                return Ok(id);
            }
        }
    }
    let usual = "only a history keeps a name long after its job has finished; see `quorate job find`";
    let why = unknown_topic(client, topic).await.unwrap_or_else(|| usual.to_owned());
    let (topic, name) = (cells::name(topic), cells::name(name));
    Err(CliError::new(NO_JOB, format!("the topic {topic} has no job with the name {name}; {why}")))
}

pub(super) async fn no_job(client: &Client, topic: &Bytes, ids: &[u64]) -> CliError {
    let usual = "a job is gone once it is done, removed or expired, and a retried one keeps only its first id; \
                 see `quorate job list`";
    let why = match unknown_topic(client, topic).await {
        Some(unknown) => format!("it may be done, removed or expired; {unknown}"),
        None => usual.to_owned(),
    };
    let ids = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    CliError::new(NO_JOB, format!("the topic {} has no job {ids}; {why}", cells::name(topic)))
}
