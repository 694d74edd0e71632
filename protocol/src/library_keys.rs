//! The keys in database 0 in which the libraries store results, progress and schedules.
//!
//! Their names are `BASE:result:ID`, `BASE:progress:ID` and `BASE:schedule:NAME`. BASE is the name
//! of the topic, followed by `{TOPIC}` if that has no tag. So they are in the topic's shard.

use memchr::{memchr, memmem};

use crate::op::{DEAD_LETTERS, tag_of};

const RESULT: &[u8] = b":result:";
const OF_JOBS: [&[u8]; 2] = [RESULT, b":progress:"];
const SCHEDULE: &[u8] = b":schedule:";

/// The parts of the name of such a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LibraryKey<'a> {
    /// The beginning that all keys of one topic share.
    pub base: &'a [u8],
    /// The name of the schedule, or `None` for the key of a job.
    pub schedule: Option<&'a [u8]>,
}

impl<'a> LibraryKey<'a> {
    /// Returns `None` for any other name.
    #[inline]
    #[must_use]
    pub fn parse(name: &'a [u8]) -> Option<Self> {
        let after_tag = memchr(b'}', name)? + 1;
        let digits = name.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
        let before_id = (digits > 0).then(|| &name[..name.len() - digits]);
        if let Some(base) =
            before_id.and_then(|rest| OF_JOBS.iter().find_map(|kind| rest.strip_suffix(*kind)))
        {
            return Some(Self { base, schedule: None });
        }
        let at = after_tag + memmem::find(&name[after_tag..], SCHEDULE)?;
        Some(Self { base: &name[..at], schedule: Some(&name[at + SCHEDULE.len()..]) })
    }

    /// The topics to which the key may belong. A schedule also has a topic for its ticks.
    pub fn topics(self) -> impl Iterator<Item = Vec<u8>> {
        let untagged = &self.base[..memchr(b'{', self.base).unwrap_or(0)];
        let of_jobs = [self.base, untagged].into_iter().filter(move |topic| base_of(topic) == self.base);
        of_jobs.map(Vec::from).chain(self.schedule.map(|name| [self.base, b":ticks:", name].concat()))
    }
}

/// Returns the name of the key for the result of a job.
#[must_use]
pub fn result_key(topic: &[u8], first_id: u64) -> Vec<u8> {
    [&base_of(topic), RESULT, first_id.to_string().as_bytes()].concat()
}

/// Returns `LibraryKey::base` for the keys of a topic.
#[must_use]
pub fn base_of(topic: &[u8]) -> Vec<u8> {
    if tag_of(topic) == topic {
        [topic, b"{", topic.strip_suffix(DEAD_LETTERS).unwrap_or(topic), b"}"].concat()
    } else {
        topic.to_vec()
    }
}
