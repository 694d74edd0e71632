//! Finds the requests that a text connection had received when it wrote a refusal.
//!
//! Those to the shard of the refused request must fail too. They may still be in the read buffer or
//! in the socket, so the router cannot tell them from a retry. Therefore each request names the
//! last reply that its client can have known (`Request::after`).

/// Further refusals join the last one, which then applies to more input than it has to.
const REFUSALS_MAX: usize = 16;
const UNKNOWN: u64 = u64::MAX;

#[derive(Debug)]
struct Refusal {
    request: u64,
    /// The length of all input that had arrived before the reply was written.
    received_bytes: u64,
}

/// The refusals that were written after the present request had begun to arrive, the oldest first.
#[derive(Debug, Default)]
#[allow(clippy::box_collection, reason = "most connections have none, and must be small")]
pub(super) struct Refusals(Option<Box<Vec<Refusal>>>);

impl Refusals {
    pub(super) fn first_request(&self) -> Option<u64> {
        self.0.as_ref()?.first().map(|first| first.request)
    }

    /// `limit` must follow before the reply is written.
    pub(super) fn add(&mut self, request: u64) {
        let all = self.0.get_or_insert_default();
        let is_full = all.len() == REFUSALS_MAX;
        match all.last_mut() {
            Some(last) if is_full || last.received_bytes == UNKNOWN => last.received_bytes = UNKNOWN,
            _ => all.push(Refusal { request, received_bytes: UNKNOWN }),
        }
    }

    /// Notes that no more than this input has arrived so far.
    pub(super) fn limit(&mut self, received_bytes: u64) {
        let Some(all) = &mut self.0 else { return };
        for one in all.iter_mut() {
            one.received_bytes = one.received_bytes.min(received_bytes);
        }
        all.dedup_by_key(|one| one.received_bytes);
    }

    /// Notes where in the input the next request begins.
    pub(super) fn begin_request(&mut self, position: u64) {
        let Some(all) = &mut self.0 else { return };
        all.retain(|one| position < one.received_bytes);
        if all.is_empty() {
            self.0 = None;
        }
    }
}
