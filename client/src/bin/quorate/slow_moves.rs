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
        let Ok((view, contacts)) = cluster.contacts().await else { return };
        let survey = Survey::take(contacts).await;
        let mut warnings = node_notes::capacity_warnings(&survey.replies);
        // Replicas move only to active members.
        for member in view.members.iter().filter(|member| member.standing == "active") {
            let node = member.node;
            let state = match survey.statuses.get(&node) {
                Some(Ok(_)) => continue,
                Some(Err(_)) => "is not responding",
                None => "has not started",
            };
            warnings.push(format!(
                "node {node} {state}, so moves to it wait; start it, or run `quorate member remove {node}`"
            ));
        }
        for line in warnings.iter().filter(|line| !self.warnings.contains(line)) {
            screen.note(line);
        }
        self.warnings = warnings;
    }
}
