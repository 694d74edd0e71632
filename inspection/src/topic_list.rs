//! Lists the topics that a search asks.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::limits::MATCH_WORK;
use quorate_protocol::op::DEAD_LETTERS;
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::reply::Failure;
use quorate_protocol::rights::offered_patterns;
use quorate_protocol::user_text::unescaped;

use super::reader::{Reader, bytes_in, page, words};

const TOPICS_MAX: usize = 1000;

/// Returns the pattern that matches only this name.
#[must_use]
pub fn as_pattern(name: &[u8]) -> Vec<u8> {
    name.iter().flat_map(|byte| b"*?[\\".contains(byte).then_some(b'\\').into_iter().chain([*byte])).collect()
}

#[derive(Default)]
pub(super) struct TopicList {
    pub(super) names: BTreeSet<Bytes>,
    /// True if further topics may match.
    pub(super) has_more: bool,
}

impl TopicList {
    /// Lists the topics that match the pattern, and that the user may read. If there is none, the
    /// pattern may be the name of a topic, such as `App\Mail` or `mail[eu]`.
    pub(super) async fn read(reader: &impl Reader, pattern: &[u8]) -> Result<Self, Failure> {
        let (list, as_name) = (Self::matching(reader, pattern).await?, as_pattern(&unescaped(pattern)));
        if !list.names.is_empty() || list.has_more || as_name == pattern {
            return Ok(list);
        }
        Ok(Self::matching(reader, &as_name).await.unwrap_or(list))
    }

    async fn matching(reader: &impl Reader, pattern: &[u8]) -> Result<Self, Failure> {
        let mut list = Self::default();
        match list.add(reader, pattern, pattern).await {
            Ok(()) if pattern.ends_with(b"*") => {}
            Ok(()) => {
                // A user without the right to these topics cannot read their dead letters either.
                let _ = list.add(reader, &[pattern, DEAD_LETTERS].concat(), pattern).await;
            }
            Err(refusal) => {
                let Some((own, has_more)) = offered_patterns(&refusal) else { return Err(refusal) };
                list.has_more = has_more;
                for listed in own {
                    list.add(reader, listed.as_bytes(), pattern).await?;
                }
                if list.names.is_empty() && pattern != b"*" {
                    return Err(refusal);
                }
            }
        }
        Ok(list)
    }

    /// Adds those topics of the pattern `listed` that match `wanted`.
    async fn add(&mut self, reader: &impl Reader, listed: &[u8], wanted: &[u8]) -> Result<(), Failure> {
        let mut cursor = Bytes::from("0");
        loop {
            let request = words(&[b"QLIST", b"CURSOR", &cursor, b"MATCH", listed, b"COUNT", b"1000"]);
            let (rows, next) = page(reader.read(request).await)?;
            let mut work = MATCH_WORK;
            for row in &rows {
                // A topic whose jobs have all died may exist only as its topic for dead letters.
                let topic = bytes_in(row, "topic");
                let first = topic.strip_suffix(DEAD_LETTERS).filter(|first| !first.is_empty());
                for name in first.into_iter().chain([topic]) {
                    if !matches_pattern(wanted, name, &mut work) || self.names.contains(name) {
                        continue;
                    }
                    if self.names.len() == TOPICS_MAX || work == 0 {
                        self.has_more = true;
                        return Ok(());
                    }
                    self.names.insert(Bytes::copy_from_slice(name));
                }
            }
            let Some(next) = next else { return Ok(()) };
            if work == 0 || !reader.has_time() {
                self.has_more = true;
                return Ok(());
            }
            cursor = next;
        }
    }
}
