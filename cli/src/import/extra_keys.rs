//! Finds the keys of the cluster that the source lacks. An earlier import may have copied them, and
//! then they stand for sessions that have ended, or for cached values that were invalidated.
//!
//! Invariant: a key counts only if the source has said that it does not exist.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error};
use tokio::task::JoinSet;

use super::key::DEADLINE_TOLERANCE_MS;
use super::library_keys::{VALUE_START_BYTES, has_library_name, has_library_value};
use super::pipeline::Answer;
use super::source::{Source, refusal};
use crate::error::CliError;

const PAGE_KEYS: usize = 200;

/// Reads the present database of the client page by page.
pub(super) struct ExtraKeys<'a> {
    client: &'a Client,
    pattern: Option<&'a Bytes>,
    /// `None` after the last page.
    cursor: Option<Bytes>,
}

impl<'a> ExtraKeys<'a> {
    pub(super) fn new(client: &'a Client, pattern: Option<&'a Bytes>) -> Self {
        Self { client, pattern, cursor: Some("0".into()) }
    }

    /// Returns the next keys that the database `from` of the source lacks, or `None` at the end.
    pub(super) async fn next(
        &mut self,
        source: &mut Source,
        from: u32,
    ) -> Result<Option<Vec<Bytes>>, CliError> {
        let Some(names) = self.next_names().await? else { return Ok(None) };
        if names.is_empty() {
            return Ok(Some(names));
        }
        if !source.select_if_exists(from).await? {
            return Ok(None);
        }
        names.iter().for_each(|name| source.push(&[b"EXISTS", name]));
        let mut checks = JoinSet::new();
        for (name, answer) in names.into_iter().zip(source.exchange().await?) {
            match answer {
                Answer::Int(0) => {
                    let client = self.client.clone();
                    checks.spawn(async move { (is_extra(&client, &name).await, name) });
                }
                Answer::Int(_) => {}
                // The key belongs to another user, or to another node of a Redis Cluster.
                Answer::Error(error) if is_for_others(&error) => {}
                other => return Err(refusal("EXISTS", &other)),
            }
        }
        let mut extra = Vec::new();
        for (is_extra, name) in checks.join_all().await {
            if is_extra? {
                extra.push(name);
            }
        }
        extra.sort_unstable();
        Ok(Some(extra))
    }

    async fn next_names(&mut self) -> Result<Option<Vec<Bytes>>, CliError> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let mut words = vec!["SCAN".into(), cursor, "COUNT".into(), PAGE_KEYS.to_string().into()];
        words.extend(self.pattern.into_iter().flat_map(|pattern| ["MATCH".into(), pattern.clone()]));
        let page = self.client.call::<Bytes>(words).await.map_err(|error| {
            let lacks_right = error.code() == Some(Code::NoPerm);
            let mut error = CliError::from(error);
            if lacks_right {
                error.text +=
                    "; give --match, or --extra-keys keep, which looks for no keys that the source lacks";
            }
            error
        })?;
        let Reply::Array(parts) = &page else { return Err(Error::Unexpected(Box::new(page)).into()) };
        let [Reply::Bulk(next), Reply::Array(names)] = &parts[..] else {
            return Err(Error::Unexpected(Box::new(page)).into());
        };
        self.cursor = Some(next.clone()).filter(|next| next != "0");
        let name = |name: &Reply| if let Reply::Bulk(name) = name { Some(name.clone()) } else { None };
        Ok(Some(names.iter().filter_map(name).collect()))
    }
}

/// Decides about a key that the source lacks.
async fn is_extra(client: &Client, name: &Bytes) -> Result<bool, Error> {
    if has_library_name(name) {
        match client
            .call(["GETRANGE".into(), name.clone(), "0".into(), VALUE_START_BYTES.to_string().into()])
            .await
        {
            Ok(Reply::Bulk(start)) if has_library_value(name, &start) => return Ok(false),
            Err(error) if error.code() != Some(Code::WrongType) => return Err(error),
            _ => {}
        }
    }
    // A copy may expire a moment after its original.
    let ttl = client.call(["PTTL".into(), name.clone()]).await?;
    Ok(matches!(ttl, Reply::Int(ms) if ms == -1 || ms > DEADLINE_TOLERANCE_MS.cast_signed()))
}

fn is_for_others(error: &str) -> bool {
    error.starts_with("MOVED")
        || error.starts_with("ASK")
        || (error.starts_with("NOPERM") && error.contains("key"))
}
