//! Tells the shards of closed connections and of withdrawn requests, so that they release their
//! locks, messages and waits.
//!
//! Invariants:
//! - A report is repeated until it succeeds, also after the node has lost its session. Only the
//!   leader knows waiting reads, so they do not end with the session.
//! - Few reports are on their way at a time. So when all clients leave at once, the commands of
//!   others do not queue up behind their reports.
//! - After a failed report, the node pauses. Meanwhile it sends only one report for each that
//!   succeeds, so a busy shard gets them as fast as it takes them.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};

use quorate_protocol::id::ShardId;
use quorate_protocol::peer::Work;

use crate::router::{InternalRequest, Release, Router};
use crate::state::outcome::EndedBy;

/// The most unanswered reports for one shard.
const UNANSWERED_MAX: usize = 512;

#[derive(Default)]
struct Reports {
    unsent: VecDeque<Release>,
    unanswered: usize,
    paused_until_us: u64,
    /// So many reports may be sent in spite of the pause.
    allowed_in_pause: usize,
}

/// Has only the shards with unfinished reports.
#[derive(Default)]
pub(crate) struct ReleaseReports(BTreeMap<ShardId, Reports>);

impl ReleaseReports {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, shard: ShardId, release: Release) {
        self.0.entry(shard).or_default().unsent.push_back(release);
    }

    /// Adds the requests that the router has withdrawn.
    pub(crate) fn add_withdrawals(&mut self, router: &mut Router) {
        for (shard, withdrawn) in router.take_withdrawals() {
            self.add(shard, Release::Request(Box::new(withdrawn)));
        }
    }

    pub(crate) fn note_success(&mut self, shard: ShardId) {
        if let Some(reports) = self.0.get_mut(&shard) {
            reports.unanswered -= 1;
            reports.allowed_in_pause += 1;
        }
    }

    pub(crate) fn note_failure(&mut self, shard: ShardId, release: Release, retry_at_us: u64) {
        if let Some(reports) = self.0.get_mut(&shard) {
            reports.unanswered -= 1;
            reports.unsent.push_back(release);
            reports.paused_until_us = retry_at_us;
            reports.allowed_in_pause = 0;
        }
    }

    /// Returns true if it has sent a report.
    pub(crate) fn send(&mut self, now: u64, router: &mut Router) -> bool {
        let mut has_sent = false;
        self.0.retain(|&shard, reports| {
            while (now >= reports.paused_until_us || reports.allowed_in_pause > 0)
                && reports.unanswered < UNANSWERED_MAX
                && let Some(release) = reports.unsent.pop_front()
            {
                let work = work_for(&release);
                router.request_internally(now, shard, work, InternalRequest::Release(shard, release));
                reports.unanswered += 1;
                reports.allowed_in_pause = reports.allowed_in_pause.saturating_sub(1);
                has_sent = true;
            }
            reports.unanswered > 0 || !reports.unsent.is_empty()
        });
        has_sent
    }
}

fn work_for(release: &Release) -> Work {
    match release {
        Release::Connection(conn, EndedBy::Node) => Work::AbortConn(*conn),
        Release::Connection(conn, _) => Work::CloseConn(*conn),
        Release::FormerProcess(node, boot) => Work::EndFormerSession((*node, *boot)),
        Release::Request(withdrawn) => Work::Withdraw(withdrawn.clone()),
    }
}
