//! Kills, stops, freezes and starts nodes, and cuts their links.

use std::sync::Arc;
use std::time::Duration;

use quorate_engine::effect::Input;
use quorate_server::node::event_loop::CLOSE_REPORT_TIMEOUT_US;
use quorate_server::node::{DRAIN_TIMEOUT, RESIGN_TIMEOUT};

use crate::cluster::ThreadCluster;
use crate::network::links_down;

fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().expect("the time is short")
}

impl ThreadCluster {
    /// Starts a node that does not run, from its disk and with its `config`.
    pub fn start_node(&mut self, node: u64) {
        // The last frames of an earlier process must not arrive on the new links.
        self.run_for(self.setup.round_trip_us);
        self.nodes.get_mut(&node).expect("the node exists").start(self.setup, self.secret.as_ref());
        self.open_links();
    }

    /// Ends the process of a node, as SIGKILL does. Its clients can still read what it has written.
    pub fn kill(&mut self, node: u64) {
        assert!(self.node_mut(node).process.take().is_some(), "node {node} does not run");
        self.network.disconnect(node);
        for connection in self.connections.iter_mut().filter(|connection| connection.node == node) {
            connection.is_open = false;
        }
    }

    /// Kills a node, starts it again, and runs until the cluster is ready.
    pub fn crash(&mut self, node: u64) {
        self.kill(node);
        self.start_node(node);
        self.wait_ready();
    }

    /// Stops a node as SIGTERM does, with the phases and time limits of `quorate_server::node`.
    /// Runs until its process has ended.
    pub fn stop(&mut self, node: u64) {
        let shared = Arc::clone(self.shared(node));
        shared.draining.cancel();
        shared.engine_queue.post_urgent(Input::Resign, 0);
        self.run_until_idle(node, micros(RESIGN_TIMEOUT));
        shared.stopping.cancel();
        self.run_at_most(micros(DRAIN_TIMEOUT), |cluster| {
            cluster.connections.iter().all(|it| it.node != node || !it.is_open).then_some(())
        });
        shared.engine_queue.stop();
        self.run_until_idle(node, CLOSE_REPORT_TIMEOUT_US);
        self.kill(node);
    }

    fn run_until_idle(&mut self, node: u64, time_us: u64) {
        // The engine must first get the inputs that wait.
        self.step(self.now_us());
        self.run_at_most(time_us, |cluster| cluster.process(node).turns.engine().is_idle().then_some(()));
    }

    /// Pauses a node, as SIGSTOP does. Its links stay open, and its inputs wait.
    pub fn freeze(&mut self, node: u64) {
        self.node_mut(node).process.as_mut().expect("the node runs").is_frozen = true;
    }

    /// Lets a frozen node continue.
    pub fn thaw(&mut self, node: u64) {
        self.node_mut(node).process.as_mut().expect("the node runs").is_frozen = false;
        self.open_links();
    }

    /// Cuts the links between two nodes, and loses the frames on them. Unless the cut
    /// `is_reported`, the nodes notice only the silence.
    pub fn cut(&mut self, first: u64, second: u64, is_reported: bool) {
        for (node, peer) in [(first, second), (second, first)] {
            if self.network.cut((node, peer)) && is_reported {
                links_down(peer).into_iter().for_each(|input| self.process(node).post(input));
            }
        }
    }

    /// Like `cut`, for all links of a node.
    pub fn isolate(&mut self, node: u64, is_reported: bool) {
        for other in (1..=self.setup.nodes).filter(|other| *other != node) {
            self.cut(node, other, is_reported);
        }
    }

    /// Replaces each link that was cut with a new one.
    pub fn repair(&mut self) {
        self.network.repair();
        self.open_links();
    }
}
