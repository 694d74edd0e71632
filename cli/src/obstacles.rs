//! Finds what would make the moves of a placement wait: a node that is down, or that lacks room.

use crate::connection::View;
use crate::learner;
use crate::presence;
use crate::room::{Fit, Plan};
use crate::survey::Survey;

pub(crate) const MOVES_WAIT: &str = ", so moves to it wait";

#[derive(Debug)]
pub(crate) struct Obstacles {
    /// A line for each active member that is not up.
    pub(crate) absences: Vec<String>,
    pub(crate) fit: Fit,
}

impl Obstacles {
    /// Checks the placement toward which the cluster moves now.
    pub(crate) fn of_targets(view: &View, survey: &Survey) -> Self {
        Self::find(view, &targets(view), survey)
    }

    /// Checks the placement after MEMBER SPREAD.
    pub(crate) fn of_spread(view: &View, survey: &Survey) -> Self {
        Self::find(view, &view.placement.spread_targets, survey)
    }

    fn find(view: &View, plan: &Plan, survey: &Survey) -> Self {
        let voters = learner::voters(view, survey);
        Self {
            absences: presence::warnings(presence::active_nodes(view), survey, MOVES_WAIT),
            fit: Fit::check(&voters, plan, survey),
        }
    }

    /// Returns a line for each node that lacks room.
    pub(crate) fn misfits(&self, cure: &str) -> Vec<String> {
        self.fit.misfits.values().map(|misfit| format!("{misfit}; {cure}")).collect()
    }
}

pub(crate) fn targets(view: &View) -> Plan {
    view.shards.iter().map(|shard| (shard.shard, shard.target.clone())).collect()
}
