//! The identity of a job, from which its idempotency keys follow. All libraries derive it alike.

use bytes::Bytes;
use uuid::Uuid;

pub(crate) const IDENTITY_HEADER: &str = "quorate-identity";
const NAMESPACE: Uuid = Uuid::from_u128(0x6f1d3c52_8a47_4b9e_9c15_2e7a0d5b84f3);

/// What names a job among those of all clusters.
pub(crate) enum Identity {
    Root {
        salt: u64,
        first_id: u64,
    },
    /// The header that a spawn or a transaction of the parent has given to this job.
    Child(Bytes),
}

impl Identity {
    pub(crate) fn idempotency_key(&self, topic: &[u8], group: &[u8], label: &str) -> String {
        self.uuid(topic, group, Some(label))
    }

    /// Returns the header for a child of this job.
    pub(crate) fn of_child(&self, topic: &[u8], group: &[u8], name: &str) -> String {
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

/// Returns the header for a job that a transaction publishes. It has a `body` if that transaction
/// has several jobs with this topic and name. `number` counts the earlier ones that are equal.
pub(super) fn of_follow_up(parent_key: &str, step: &str, job: &FollowUp, number: u64) -> String {
    let number = number.to_string();
    let parts =
        [b"follow-up", parent_key.as_bytes(), step.as_bytes(), &job.topic, &job.name, number.as_bytes()];
    uuid_of(parts.into_iter().chain(job.body.as_deref()))
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct FollowUp {
    pub(super) topic: Bytes,
    pub(super) name: Bytes,
    pub(super) body: Option<Bytes>,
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
#[cfg(feature = "tasks")]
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
    fn follow_up_jobs_have_the_identities_of_the_vectors() {
        for case in cases(include_str!("../../../tests/data/follow_up_identities.json")) {
            let [key, step, topic, name] =
                ["parent_key", "step", "follow_up_topic", "name"].map(|name| case[name].as_str().unwrap());
            let number = case["number"].as_u64().unwrap();
            let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
            let job =
                FollowUp { topic: bytes(topic), name: bytes(name), body: case["body"].as_str().map(bytes) };
            assert_eq!(of_follow_up(key, step, &job, number), case["identity"]);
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
