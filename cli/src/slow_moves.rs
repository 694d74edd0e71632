//! Says why `quorate member --wait` may not end: any node can be down, or lack room.

use std::time::Duration;

use tokio::task::JoinHandle;

use crate::connection::Cluster;
use crate::node_notes;
use crate::obstacles::{MOVES_WAIT, Obstacles};
use crate::output::Screen;
use crate::presence;
use crate::survey::Survey;

/// A survey waits for each node that is down, so only a long wait takes one, and seldom.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct SlowMoves {
    timer: Option<JoinHandle<()>>,
    warnings: Vec<String>,
    /// Is set until the first `explain`, which then predicts.
    misfit_cure: Option<String>,
}

impl SlowMoves {
    /// The prediction follows the first poll, which must see the shards before they have moved.
    pub(crate) fn predicting(misfit_cure: String) -> Self {
        Self { misfit_cure: Some(misfit_cure), ..Self::default() }
    }

    /// Called after a change. Prints at once what its moves will wait for.
    pub(crate) async fn predict(&mut self, cluster: &Cluster, screen: &Screen, misfit_cure: &str) {
        if screen.is_json() {
            return;
        }
        let Ok((view, contacts)) = cluster.contacts().await else { return };
        let survey = Survey::take(contacts).await;
        // A member may be added just before it is started.
        let started = presence::active_nodes(&view).filter(|node| survey.statuses.contains_key(node));
        self.warnings = presence::warnings(started, &survey, MOVES_WAIT);
        let misfits = Obstacles::of_targets(&view, &survey).misfits(misfit_cure);
        self.warnings.iter().chain(&misfits).for_each(|line| screen.note(line));
    }

    /// Called after each poll that finds the moves unfinished. Prints new warnings of the nodes.
    pub(crate) async fn explain(&mut self, cluster: &mut Cluster, screen: &Screen) {
        if let Some(cure) = self.misfit_cure.take() {
            self.predict(cluster, screen, &cure).await;
        }
        let timer = self.timer.get_or_insert_with(|| tokio::spawn(tokio::time::sleep(SURVEY_INTERVAL)));
        if !timer.is_finished() || screen.is_json() {
            return;
        }
        self.timer = None;
        let Ok((view, contacts)) = cluster.contacts().await else { return };
        let survey = Survey::take(contacts).await;
        let mut warnings = node_notes::capacity_warnings(&survey.replies);
        warnings.extend(presence::warnings(presence::active_nodes(&view), &survey, MOVES_WAIT));
        for line in warnings.iter().filter(|line| !self.warnings.contains(line)) {
            screen.note(line);
        }
        self.warnings = warnings;
    }
}
