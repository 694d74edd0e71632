//! Notices that the node of a client does not lead, and finds the one that does.
//! `PendingRequests::may_move` decides when the connection may end.

use std::future::pending;
use std::time::Duration;

use quorate_protocol::reply::{Code, Reply};
use quorate_security::{Dialer, Target};
use tokio::time::sleep;

use super::leader_search::{Effort, LeaderSearch, is_leader};
use super::multiplexer::Multiplexer;
use super::request::{Request, RetryPolicy};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Lasts for all connections of a client, so that a leader that fails it causes few moves.
#[derive(Debug)]
pub(super) struct LeaderWatch<'a> {
    pub(super) search: LeaderSearch<'a>,
    pause: Duration,
}

impl<'a> LeaderWatch<'a> {
    pub(super) fn new(target: &'a Target) -> Self {
        Self { search: LeaderSearch::new(target), pause: FIRST_PAUSE }
    }

    /// Returns the index of the leader's address, when that is another one than `own`.
    pub(super) async fn other_leader(
        &mut self,
        multiplexer: &Multiplexer,
        dialer: &Dialer,
        own: usize,
    ) -> usize {
        while self.search.is_on() {
            sleep(self.pause).await;
            self.pause = PAUSE_MAX.min(2 * self.pause);
            if multiplexer.is_bound() {
                break;
            }
            match multiplexer.send_once(Request::new("STATUS", Vec::new(), RetryPolicy::Never)).await {
                // Each further attempt after a refusal would add a line to the node's ACL LOG.
                Ok(Reply::Error(failure)) if failure.code == Code::NoPerm => self.search.give_up(),
                Ok(Reply::Error(_)) | Err(_) => {}
                Ok(status) => {
                    if !is_leader(status)
                        && let Some(leader) = self.search.run(dialer, own, 0, Effort::IN_BACKGROUND).await
                        && leader != own
                    {
                        return leader;
                    }
                }
            }
        }
        pending().await
    }
}
