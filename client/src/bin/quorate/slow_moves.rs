//! Says why `quorate member --wait` may not end: any node can be down, or lack room.

use std::time::Duration;

use tokio::task::JoinHandle;

use crate::connection::Cluster;
use crate::node_notes;
use crate::output::Screen;
use crate::survey::Survey;

/// A survey waits for each node that is down, so only a long wait takes one, and seldom.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct SlowMoves {
    timer: Option<JoinHandle<()>>,
    warnings: Vec<String>,
}

impl SlowMoves {
    /// Called after each poll that finds the moves unfinished. Prints new warnings of the nodes.
    pub(crate) async fn explain(&mut self, cluster: &mut Cluster, screen: &Screen) {
        let timer = self.timer.get_or_insert_with(|| tokio::spawn(tokio::time::sleep(SURVEY_INTERVAL)));
        if !timer.is_finished() || screen.is_json() {
            return;
        }
        self.timer = None;
        let Ok((_, contacts)) = cluster.contacts().await else { return };
        let survey = Survey::take(contacts).await;
        let mut warnings = node_notes::capacity_warnings(&survey.replies);
        let silent = survey.statuses.iter().filter(|(_, status)| status.is_err());
        warnings
            .extend(silent.map(|(node, _)| format!("node {node} is not responding, so moves to it wait")));
        for line in warnings.iter().filter(|line| !self.warnings.contains(line)) {
            screen.note(line);
        }
        self.warnings = warnings;
    }
}
