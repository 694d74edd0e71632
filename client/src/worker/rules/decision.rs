//! Which of several outcomes of a delivery counts.

use super::outcome::Outcome;

/// The outcome that the calls of a handler have given to its delivery.
#[derive(Default)]
pub(crate) struct Decision {
    /// It never changes, so that each later call returns the same error.
    first: Option<Outcome>,
    /// `first` only says that a step was cancelled. The end of the handler may say why.
    is_provisional: bool,
    /// What the cluster has done already. An answer for `first` would come too late.
    overruling: Option<Outcome>,
    is_closed: bool,
}

impl Decision {
    /// Returns whether calls may still run functions and send requests.
    pub(crate) fn is_open(&self) -> bool {
        self.first.is_none() && !self.is_closed
    }

    pub(crate) fn first(&self) -> Option<&Outcome> {
        self.first.as_ref()
    }

    /// Takes the outcome with which a call wants to end the delivery, and returns the one that
    /// counts.
    pub(crate) fn decide(&mut self, outcome: Outcome) -> Outcome {
        if self.is_open() {
            self.first = Some(outcome.clone());
        }
        self.first.clone().unwrap_or(outcome)
    }

    pub(crate) fn decide_provisionally(&mut self, outcome: Outcome) -> Outcome {
        self.is_provisional |= self.is_open();
        self.decide(outcome)
    }

    /// Like `decide` for a reply of the cluster, which counts even if the decision is not open.
    pub(crate) fn overrule(&mut self, outcome: Outcome) -> Outcome {
        self.overruling.get_or_insert_with(|| outcome.clone());
        self.decide(outcome)
    }

    /// Called when the handler has ended or was dropped.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Returns `None` if the end of the handler decides. A provisional outcome gives way to its
    /// cause.
    pub(crate) fn standing(&self, has_cause: bool) -> Option<Outcome> {
        let gives_way = self.is_provisional && has_cause;
        self.overruling.clone().or_else(|| self.first.clone().filter(|_| !gives_way))
    }
}
