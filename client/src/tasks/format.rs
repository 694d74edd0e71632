//! The names and formats that the libraries of all languages share.
//! docs/coding/writing-a-library.md describes them.

use std::fmt::Display;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::limits::NAME_MAX;
use uuid::Uuid;

use crate::error::Error;

pub(super) const RESULT_HEADER: &str = "quorate-result";
pub(super) const IDENTITY_HEADER: &str = "quorate-identity";
/// The time for which a schedule has planned its job, in Unix milliseconds.
pub(super) const SCHEDULED_HEADER: &str = "quorate-scheduled";
/// The end of the year 9999, which is the latest time in Python.
const SCHEDULED_MS_MAX: u64 = 253_402_300_799_999;
/// The value of a signal or a message that ends its wait as a timeout.
pub(super) const TIMED_OUT: &str = "timeout:";
/// Begins the value of a step that has failed for good.
pub(super) const FAILED_PREFIX: &str = "error:";
const NAMESPACE: Uuid = Uuid::from_u128(0x6f1d3c52_8a47_4b9e_9c15_2e7a0d5b84f3);

/// Reads a `SCHEDULED_HEADER`, which any publisher can have written.
pub(super) fn scheduled_time(header: &[u8]) -> Option<SystemTime> {
    if !header.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let time_ms = str::from_utf8(header).ok()?.parse().ok().filter(|&ms| ms <= SCHEDULED_MS_MAX)?;
    UNIX_EPOCH.checked_add(Duration::from_millis(time_ms))
}

/// Returns the part of a name that chooses its shard.
pub(super) fn tag(name: &str) -> &str {
    let between_braces = name.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    between_braces.map(|(tag, _)| tag).filter(|tag| !tag.is_empty()).unwrap_or(name)
}

/// Returns a name that has the shard of a topic, and the prefix of its user.
pub(super) fn beside(topic: &[u8], kind: &str, name: impl Display) -> Bytes {
    let topic = String::from_utf8_lossy(topic);
    if tag(&topic) == topic {
        format!("{topic}{{{topic}}}:{kind}:{name}").into()
    } else {
        format!("{topic}:{kind}:{name}").into()
    }
}

/// Refuses a name that could not commit with the jobs of its topic.
pub(super) fn check_beside(topic: &[u8], kind: &str, name: impl Display) -> Result<(), Error> {
    let key = beside(topic, kind, name);
    if tag(&String::from_utf8_lossy(&key)) != tag(&String::from_utf8_lossy(topic)) {
        let text = "the topic of a task needs a tag such as {shop}, or a name without braces";
        return Err(Error::Usage(text.into()));
    }
    if key.len() > NAME_MAX {
        return Err(Error::Usage(format!(
            "a key of this task would have {} bytes, but the limit is {NAME_MAX}; shorten its topic or schedule",
            key.len()
        )));
    }
    Ok(())
}

/// What names a job among those of all clusters.
pub(super) enum Identity {
    Root {
        salt: u64,
        first_id: u64,
    },
    /// The header that the parent has given to this job.
    Child(Bytes),
}

impl Identity {
    pub(super) fn idempotency_key(&self, topic: &[u8], group: &[u8], label: &str) -> String {
        self.uuid(topic, group, Some(label))
    }

    /// Returns the header for a child of this job.
    pub(super) fn of_child(&self, topic: &[u8], group: &[u8], name: &str) -> String {
        let own = match self {
            Self::Root { .. } => self.uuid(topic, group, None).into(),
            Self::Child(header) => header.clone(),
        };
        uuid_of([b"child", &own[..], name.as_bytes()])
    }

    fn uuid(&self, topic: &[u8], group: &[u8], label: Option<&str>) -> String {
        let label = label.map(str::as_bytes);
        match self {
            Self::Root { salt, first_id } => {
                let [salt, first_id] = [salt, first_id].map(u64::to_string);
                uuid_of([salt.as_bytes(), topic, group, first_id.as_bytes()].into_iter().chain(label))
            }
            Self::Child(header) => uuid_of([header, topic, group].into_iter().chain(label)),
        }
    }
}

fn uuid_of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut name = Vec::new();
    for part in parts {
        name.extend(format!("{}:", part.len()).bytes());
        name.extend(part);
    }
    Uuid::new_v5(&NAMESPACE, &name).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn cases(file: &str) -> Vec<Value> {
        serde_json::from_str::<Value>(file).unwrap()["cases"].as_array().unwrap().clone()
    }

    fn root(case: &Value) -> Identity {
        let [salt, first_id] = ["salt", "first_id"].map(|name| case[name].as_str().unwrap().parse().unwrap());
        Identity::Root { salt, first_id }
    }

    #[test]
    fn idempotency_keys_are_those_of_the_vectors() {
        for case in cases(include_str!("../../../tests/data/idempotency_keys.json")) {
            let [topic, group, label] = ["topic", "group", "label"].map(|name| case[name].as_str().unwrap());
            assert_eq!(root(&case).idempotency_key(topic.as_bytes(), group.as_bytes(), label), case["key"]);
        }
    }

    #[test]
    fn children_have_the_keys_of_the_vectors() {
        for case in cases(include_str!("../../../tests/data/child_identities.json")) {
            let text = |name: &str| case[name].as_str().unwrap();
            let child = case["names"].as_array().unwrap().iter().fold(root(&case), |parent, name| {
                let header = parent.of_child(
                    text("topic").as_bytes(),
                    text("group").as_bytes(),
                    name.as_str().unwrap(),
                );
                Identity::Child(header.into())
            });
            assert_eq!(
                child.idempotency_key(text("child_topic").as_bytes(), b"default", text("label")),
                case["key"]
            );
        }
    }
}
