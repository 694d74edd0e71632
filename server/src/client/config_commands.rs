//! CONFIG GET, and CONFIG SET for the two settings that can change while the node runs.

use bytes::Bytes;
use quorate_protocol::limits::SLOW_LOG_ENTRIES_MAX;
use quorate_protocol::reply::{Code, Reply};

use super::keyspace_events;
use crate::shared_state::Shared;

const SLOW_LOG_THRESHOLD: &str = "slowlog-log-slower-than";
const SLOW_LOG_LENGTH: &str = "slowlog-max-len";

pub(super) fn get(patterns: &[Bytes], shared: &Shared) -> Reply {
    let further = [
        ("maxclients", shared.description.clients_max.to_string()),
        (SLOW_LOG_THRESHOLD, shared.slow_log.threshold_us().to_string()),
        (SLOW_LOG_LENGTH, shared.slow_log.entries_max().to_string()),
    ];
    let fixed = shared.description.settings.iter().map(|(name, value)| (name.as_str(), value.clone()));
    let patterns: Vec<Vec<u8>> = patterns.iter().map(|pattern| with_single_stars(pattern)).collect();
    let is_requested = |name: &str| patterns.iter().any(|pattern| matches(pattern, name.as_bytes()));
    let requested = fixed.chain(further).filter(|(name, _)| is_requested(name));
    Reply::Map(requested.map(|(name, value)| (Reply::text(name), Reply::text(value))).collect())
}

/// Changes all settings or none. An error shows no argument, because it may be a password.
pub(super) fn set(pairs: &[(Bytes, Bytes)], shared: &Shared) -> Reply {
    let (mut threshold_us, mut entries_max) = (None, None);
    for (name, value) in pairs {
        let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok());
        if name.eq_ignore_ascii_case(SLOW_LOG_THRESHOLD.as_bytes()) {
            threshold_us = number.filter(|&us| us >= -1);
            if threshold_us.is_none() {
                let text =
                    format!("{SLOW_LOG_THRESHOLD} must be a number of microseconds, or -1 for no slow log");
                return Reply::error(Code::Err, text);
            }
        } else if name.eq_ignore_ascii_case(SLOW_LOG_LENGTH.as_bytes()) {
            entries_max = number.and_then(|n| usize::try_from(n).ok()).filter(|&n| n <= SLOW_LOG_ENTRIES_MAX);
            if entries_max.is_none() {
                let text = format!("{SLOW_LOG_LENGTH} must be a number from 0 to {SLOW_LOG_ENTRIES_MAX}");
                return Reply::error(Code::Err, text);
            }
        } else {
            let advice = if name.eq_ignore_ascii_case(b"notify-keyspace-events") {
                keyspace_events::ADVICE
            } else {
                "for a setting that `quorate-server --help` lists, change the file or the flags and restart the node"
            };
            let text = format!(
                "the configuration cannot be changed at run time, except for {SLOW_LOG_THRESHOLD} and \
                 {SLOW_LOG_LENGTH}; {advice}"
            );
            return Reply::error(Code::Err, text);
        }
    }
    threshold_us.inspect(|&us| shared.slow_log.set_threshold_us(us));
    entries_max.inspect(|&max| shared.slow_log.set_entries_max(max));
    Reply::OK
}

/// Replaces each run of `*` by one. Then the length of a name limits the work of `matches`.
fn with_single_stars(pattern: &[u8]) -> Vec<u8> {
    let mut pattern = pattern.to_vec();
    pattern.dedup_by(|next, last| (*last, *next) == (b'*', b'*'));
    pattern
}

/// Returns true if a pattern with `*` and `?` matches a name, ignoring case.
///
/// If the text after a `*` does not match, the function tries again with one more character for
/// this `*`. It does so only for the last `*` that it has reached. So the work is at most the
/// product of both lengths.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut p, mut n, mut star) = (0, 0, None);
    while n < name.len() {
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p, n));
                p += 1;
            }
            Some(byte) if *byte == b'?' || byte.eq_ignore_ascii_case(&name[n]) => {
                p += 1;
                n += 1;
            }
            _ => {
                let Some((at, from)) = star else { return false };
                star = Some((at, from + 1));
                p = at + 1;
                n = from + 1;
            }
        }
    }
    pattern[p..].iter().all(|&byte| byte == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, name, expected) in [
            ("save", "SAVE", true),
            ("app*", "appendonly", true),
            ("*x", "maxmemory", false),
            ("?ave", "save", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
    }
}
