//! Counts the dead letters of a topic by tenant. The cluster has no such counter.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::limits::FETCH_MAX;
use quorate_protocol::reply::Failure;

use super::reader::{Reader, add_option, bytes_in, page, words};

/// The oldest dead letters of a topic, by tenant.
#[derive(Debug, Default)]
pub struct DeadLetterCounts {
    /// Only the tenants that have some.
    pub tenants: BTreeMap<Bytes, u64>,
    /// The number of dead letters that were read.
    pub examined: usize,
    /// True if the count has stopped early.
    pub has_more: bool,
}

/// Counts up to `max` dead letters, of one group or of all.
///
/// # Errors
/// If they cannot be read.
pub async fn count_by_tenant(
    reader: &impl Reader,
    topic: &[u8],
    group: Option<&[u8]>,
    max: usize,
) -> Result<DeadLetterCounts, Failure> {
    let (mut counts, mut cursor) = (DeadLetterCounts::default(), Bytes::from("0"));
    loop {
        let count = (max - counts.examined).min(FETCH_MAX as usize).to_string();
        let mut request = words(&[b"PEEK", topic, b"CURSOR", &cursor, b"STATE", b"dead", b"MAXBODY", b"0"]);
        add_option(&mut request, "COUNT", Some(count.as_bytes()));
        add_option(&mut request, "GROUP", group);
        let (jobs, next) = page(reader.read(request).await)?;
        counts.examined += jobs.len();
        for tenant in jobs.iter().map(|job| bytes_in(job, "tenant")).filter(|tenant| !tenant.is_empty()) {
            *counts.tenants.entry(Bytes::copy_from_slice(tenant)).or_default() += 1;
        }
        counts.has_more = next.is_some();
        match next {
            Some(next) if counts.examined < max && reader.has_time() => cursor = next,
            _ => return Ok(counts),
        }
    }
}
