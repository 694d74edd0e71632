//! Finds the followers that a leader needs for its commits: those that acknowledge entries first.
//!
//! The choice affects only the speed. The `raft` crate counts the acknowledgements of all voters.

use core::cmp::Reverse;
use quorate_protocol::peer::RaftMessage;
use raft::ProgressState;

use super::{Consensus, raw_id};

impl Consensus {
    /// On the leader: sorts `fastest_followers` again, after a follower has responded.
    pub(super) fn rank_followers(&mut self) {
        let (followers, voters) = (&mut self.fastest_followers, &self.conf.voters);
        followers.retain(|follower| voters.contains(follower));
        for voter in voters {
            if *voter != self.me && !followers.contains(voter) {
                followers.push(*voter);
            }
        }
        // The sort is stable. So of two followers with the same entries, the one that has
        // acknowledged them first stays in front.
        let progress = self.raw.raft.prs();
        followers.sort_by_key(|follower| Reverse(progress.get(raw_id(*follower)).map(|found| found.matched)));
    }

    /// Returns true if a message carries new entries to a follower outside the fastest majority.
    /// Returns false while the leader or the voters change, and if the follower catches up.
    #[must_use]
    pub fn commits_without(&self, message: &RaftMessage) -> bool {
        let is_new = message.entries.last().is_some_and(|last| last.index > self.commit());
        let progress = self.raw.raft.prs().get(raw_id(message.to));
        let mut others = self.fastest_followers.iter().skip(self.conf.voters.len() / 2);
        is_new
            && !self.conf.is_joint()
            && !self.is_transferring()
            && progress.is_some_and(|progress| progress.state == ProgressState::Replicate)
            && others.any(|follower| *follower == message.to)
    }
}
