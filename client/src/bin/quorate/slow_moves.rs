//! Says why `quorate member --wait` may not end: a replica can wait for room on any node.

use crate::connection::Cluster;
use crate::node_notes;
use crate::output::Screen;
use crate::survey::Survey;

/// A survey waits for each node that is down, so only a long wait takes one, and seldom.
const POLLS_PER_SURVEY: u32 = 50;

#[derive(Debug, Default)]
pub(crate) struct SlowMoves {
    polls: u32,
    warnings: Vec<String>,
}

impl SlowMoves {
    /// Called after each poll that finds the moves unfinished. Prints new warnings of the nodes.
    pub(crate) async fn explain(&mut self, cluster: &mut Cluster, screen: &Screen) {
        self.polls = (self.polls + 1) % POLLS_PER_SURVEY;
        if self.polls > 0 || screen.is_json() {
            return;
        }
        let Ok((_, contacts)) = cluster.contacts().await else { return };
        let warnings = node_notes::capacity_warnings(&Survey::take(contacts).await.replies);
        for line in warnings.iter().filter(|line| !self.warnings.contains(line)) {
            screen.note(line);
        }
        self.warnings = warnings;
    }
}
