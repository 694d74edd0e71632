//! The role of a replica in its shard.

use raft::StateRole;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks the other replicas if they would vote for it (pre-votes). If a majority would, the
    /// replica becomes a candidate.
    PreCandidate,
    /// Asks the other replicas for their votes, to become the leader.
    Candidate,
    /// Leads the shard.
    Leader,
    /// Follows a leader, but does not count for a majority: the replica is not a voter, or the
    /// change that makes it a voter is not complete.
    Learner,
}

impl Role {
    /// The `raft` crate does not distinguish learners from followers.
    pub(super) fn from_raw(state: StateRole) -> Self {
        match state {
            StateRole::Follower => Self::Follower,
            StateRole::PreCandidate => Self::PreCandidate,
            StateRole::Candidate => Self::Candidate,
            StateRole::Leader => Self::Leader,
        }
    }

    /// Returns the name of the role for the reply to STATUS.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "precandidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
        }
    }
}
