//! Decides what the end of a delivery counts against its message. `suspects.rs` has the rules.

use quorate_protocol::limits::FAILURES_EXCUSED_FROM;

use super::rows::{Delivery, Evidence, Suspicion};
use crate::state::queues::types::Isolation;

/// The end of a delivery without an ACK, and the limits of its topic.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub is_failure: bool,
    pub evidence: Evidence,
    /// True if the consumer had other messages in the end.
    pub had_company: bool,
    pub isolation: Isolation,
    /// True if the message has had an earlier crash.
    pub has_crashed: bool,
    pub max_deliver: u32,
    /// True if a crash would reach MAXCRASHES.
    pub is_last_crash: bool,
}

/// What counts against a message after a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Blame {
    pub failures: u32,
    pub suspicion: Suspicion,
    /// True if the delivery counts as a crash.
    pub is_crash: bool,
}

impl Delivery {
    pub(crate) fn blame(&self, case: Case) -> Blame {
        let mut failures = self.failures + u32::from(case.is_failure);
        let is_crash = matches!(case.evidence, Evidence::ConsumerVanished);
        let may_excuse = case.max_deliver >= FAILURES_EXCUSED_FROM;
        let reaches_limit = |failures: u32| may_excuse && failures >= case.max_deliver;
        let would_die = if failures >= case.max_deliver { may_excuse } else { case.is_last_crash };
        let may_be_innocent = match self.suspicion {
            Suspicion::Accompanied => true,
            Suspicion::Isolated => false,
            Suspicion::None | Suspicion::Once | Suspicion::Suspect => case.had_company,
        };
        match case.isolation {
            Isolation::Unknown if is_crash && would_die && may_be_innocent => {
                return Blame { failures: self.failures, suspicion: Suspicion::Isolated, is_crash: false };
            }
            // After an earlier crash, the consumer has held the message back to run it alone. So
            // even a low MAXDELIVER permits another delivery.
            Isolation::Shared
                if is_crash && failures >= case.max_deliver && (may_excuse || case.has_crashed) =>
            {
                failures = self.failures;
            }
            Isolation::Unknown | Isolation::Shared | Isolation::Alone => {}
        }
        let suspicion = match (case.evidence, self.suspicion) {
            (Evidence::ConsumerSurvived, _) => Suspicion::None,
            // A message with one attempt left is a suspect at once. After a second crash, it would
            // be a dead letter without ever having run alone.
            (Evidence::ConsumerVanished, Suspicion::None) if !reaches_limit(failures + 1) => Suspicion::Once,
            (Evidence::ConsumerVanished, Suspicion::None | Suspicion::Once) | (_, Suspicion::Accompanied) => {
                Suspicion::Suspect
            }
            (_, unchanged) => unchanged,
        };
        Blame { failures, suspicion, is_crash }
    }
}
