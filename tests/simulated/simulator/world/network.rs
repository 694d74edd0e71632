//! Transports frames between nodes.
//!
//! The network may lose, delay, duplicate or reorder Raft and snapshot frames. Client requests that
//! a node forwards to another node travel on links, which behave like TCP connections: the frames
//! arrive in order, and each at most once. When one end closes a link, it receives no more frames.
//! The other end may still receive frames until it notices that the link is closed.
//!
//! The simulator can block each direction between two nodes. Frames on a link then wait, and after
//! a while the sender closes the link. The node that opened the link connects again.
//!
//! Invariant: a node uses at most one of the links that it has opened to another node, and at most
//! one of those that the other node has opened to it. A new link replaces the old one.

use std::collections::VecDeque;

use quorate_engine::deliberate_bugs::Bug;
use quorate_engine::effect::{Input, Side};
use quorate_protocol::peer::{LinkFrame, RaftFrame, RaftMessage, SnapshotFrame};

use super::World;
use crate::parts::event::Event;
use crate::parts::network::Link;
use crate::parts::wires::Stream;

impl World {
    /// Sends a Raft frame to another node. The frame may get lost.
    pub fn send_raft(&mut self, from: usize, to: usize, frame: RaftFrame) {
        let overtakes = self.plan.active_bug.0 == Some(Bug::SnapshotOvertakesAppends)
            && frame.messages.iter().all(|message| message.kind != RaftMessage::APPEND);
        let stream = if frame.is_bulk() && !overtakes { Stream::Bulk } else { Stream::Urgent };
        let event = || Event::Raft { from, to, frame: Box::new(frame.clone()) };
        let arrival = self.send_lossy((from, to, stream), frame.weight(), event);
        let Some(arrival) = arrival.filter(|_| self.plan.slow_links) else { return };
        for message in &frame.messages {
            let verdict = self.checks.repeated_entries.sent(self.time, arrival, message);
            self.checks.record_result("entries are sent once", self.time, verdict);
        }
    }

    /// Sends a frame that belongs to the transfer of a snapshot. The frame may get lost.
    pub fn send_snapshot(&mut self, from: usize, to: usize, frame: SnapshotFrame) {
        self.send_lossy((from, to, Stream::Snapshot), frame.weight(), || Event::Snapshot {
            from,
            to,
            frame: Box::new(frame.clone()),
        });
    }

    /// Sends a frame that may get lost or arrive twice. Returns the time of its arrival.
    fn send_lossy(
        &mut self,
        way: (usize, usize, Stream),
        bytes: usize,
        arrival: impl Fn() -> Event,
    ) -> Option<u64> {
        let (from, to, _) = way;
        let is_refused = self.refuse_each_other(from, to);
        let network = &mut self.network;
        if is_refused || network.blocked[from][to] || network.rng.chance(network.quality.loss) {
            return None;
        }
        if network.wires.is_none() && network.rng.chance(network.quality.duplicated) {
            let at = self.time + network.delay() + network.rng.below(50_000);
            self.schedule(at, arrival());
        }
        let at = self.time + self.network.delay();
        let at = self.network.wires.as_mut().map_or(at, |wires| wires.send(at, way, bytes));
        self.schedule(at, arrival());
        Some(at)
    }

    /// Delivers a Raft frame. If node `from` cannot send to node `to` any more, because a network
    /// partition has begun, the frame is lost.
    pub fn receive_raft(&mut self, from: usize, to: usize, frame: RaftFrame) {
        if !self.network.blocked[from][to] {
            self.greet(from, to);
            let from = self.nodes[from].id;
            self.post(to, Input::Raft { from, frame: Box::new(frame) });
        }
    }

    /// Delivers a snapshot frame. If node `from` cannot send to node `to` any more, because a
    /// network partition has begun, the frame is lost.
    pub fn receive_snapshot(&mut self, from: usize, to: usize, frame: SnapshotFrame) {
        if !self.network.blocked[from][to] {
            let from = self.nodes[from].id;
            self.post(to, Input::Snapshot { from, frame });
        }
    }

    /// Sends a frame from node `from` to node `peer` on a link. There may be two links between
    /// them, because each node opens one for the requests of its own clients. `side` says which one
    /// to use: `Side::Opener` is the link that `from` has opened.
    pub fn send_link(&mut self, from: usize, peer: usize, side: Side, frame: LinkFrame) {
        self.observers.note_refusals(&frame);
        let (opener, reached, end) = if side == Side::Opener { (from, peer, 0) } else { (peer, from, 1) };
        let Some(&id) = self.network.active_links.get(&(opener, reached, end)) else { return };
        if self.plan.slow_links {
            self.queue_on_link(id, end, frame);
        } else {
            self.transmit_on_link(id, end, frame);
        }
    }

    /// Puts a frame on its way from one end of a link to the other.
    pub fn transmit_on_link(&mut self, id: u64, end: usize, frame: LinkFrame) {
        let [a, b] = self.network.links[&id].nodes;
        let delay =
            self.network.delay() + self.network.wires.as_ref().map_or(0, |wires| wires.delay_us(a, b));
        let link = self.network.links.get_mut(&id).expect("a link in use exists");
        let to = 1 - end;
        if !link.open[to] {
            return;
        }
        link.due[to] = link.due[to].max(self.time + delay);
        link.in_flight[to].push_back(frame);
        let at = link.due[to];
        self.schedule(at, Event::LinkArrive { link: id, end: to });
    }

    /// Delivers the next frame of a link to the node at the end `end`. If a network partition
    /// blocks the way to this node, the frame waits.
    pub fn link_arrives(&mut self, id: u64, end: usize) {
        let Some(link) = self.network.links.get_mut(&id) else { return };
        let (from, to) = (link.nodes[1 - end], link.nodes[end]);
        if !link.open[end] {
            link.in_flight[end].clear();
            return;
        }
        if self.network.blocked[from][to] {
            let since = *link.stalled[end].get_or_insert(self.time);
            let again = self.time + 20_000;
            self.schedule(again, Event::LinkArrive { link: id, end });
            // If the direction stays blocked, the sender closes the link after a while, as TCP
            // does.
            let timeout = 300_000 + id.wrapping_mul(7919) % 2_000_000;
            if self.time > since + timeout {
                self.close_end(id, 1 - end);
            }
            return;
        }
        link.stalled[end] = None;
        let Some(frame) = link.in_flight[end].pop_front() else { return };
        let (peer, side) = (self.nodes[from].id, side_of(end));
        self.post(to, Input::Link { peer, side, frame });
    }

    /// Closes a link at one of its two ends. The node at the other end notices this later.
    pub fn close_end(&mut self, id: u64, end: usize) {
        let Some(link) = self.network.links.get_mut(&id) else { return };
        let [opener, reached] = link.nodes;
        link.in_flight[end].clear();
        let was_open = std::mem::replace(&mut link.open[end], false);
        if was_open && self.network.active_links.get(&(opener, reached, end)) == Some(&id) {
            self.network.active_links.remove(&(opener, reached, end));
            let (me, peer) = if end == 0 { (opener, reached) } else { (reached, opener) };
            let peer = self.nodes[peer].id;
            self.note(me, &[40, peer.0, end as u64], || {
                format!("link to {} down ({:?})", peer.0, side_of(end))
            });
            self.post(me, Input::LinkDown { peer, side: side_of(end) });
            if end == 1 {
                self.checks.link_cut(self.nodes[opener].conns.values(), self.time);
            }
        }
        // The node at end 0 has opened this link, so it now opens a new one. It does so even if it
        // had not learned yet that this link was open.
        if was_open && end == 0 {
            self.dial_later(opener, reached);
        }
        let link = self.network.links.get(&id).expect("the link was found above");
        if link.open[1 - end] {
            let (from, to) = (link.nodes[end], link.nodes[1 - end]);
            let blocked = self.network.blocked[from][to];
            let most = if blocked { 3_000_000 } else { 30_000 };
            let at = self.time + 100 + self.network.rng.below(most);
            self.schedule(at, Event::LinkEnd { link: id, end: 1 - end });
        } else {
            self.network.links.remove(&id);
        }
    }

    /// Closes a random link at one of its two ends. The node at the other end notices this later.
    pub fn cut_random_link(&mut self) {
        let ids: Vec<u64> = self.network.links.keys().copied().collect();
        if !ids.is_empty() {
            let id = ids[self.network.rng.index(ids.len())];
            let end = self.network.rng.index(2);
            self.close_end(id, end);
        }
    }

    fn dial_later(&mut self, from: usize, to: usize) {
        let life = self.nodes[from].life;
        let at = self.time + 20_000 + self.network.rng.below(400_000);
        self.schedule(at, Event::Dial { from, to, life });
    }

    /// Connects a node that has just started to all other nodes.
    pub fn dial_all(&mut self, from: usize) {
        let life = self.nodes[from].life;
        for to in (0..self.nodes.len()).filter(|&to| to != from) {
            let at = self.time + self.network.delay();
            self.schedule(at, Event::Dial { from, to, life });
        }
    }

    /// Opens a link to another node. If the other node is not reachable, tries again later.
    pub fn dial(&mut self, from: usize, to: usize, life: u64) {
        let dialler = &self.nodes[from];
        if dialler.life != life || !dialler.is_up() || self.network.active_links.contains_key(&(from, to, 0))
        {
            return;
        }
        let frozen = self.time < self.nodes[to].paused_until.max(dialler.paused_until);
        let blocked = self.network.blocked[from][to] || self.network.blocked[to][from];
        if !self.nodes[to].is_up() || frozen || blocked {
            return self.dial_later(from, to);
        }
        if self.refuse_each_other(from, to) {
            self.dial_refused(from);
            return self.dial_later(from, to);
        }
        let id = self.network.next;
        self.network.next += 1;
        let due = self.time + self.network.delay();
        let link = Link {
            nodes: [from, to],
            open: [true, true],
            in_flight: [VecDeque::new(), VecDeque::new()],
            due: [due, self.time],
            stalled: [None, None],
            senders: Default::default(),
        };
        self.network.links.insert(id, link);
        // Node `to` may still use an older link that node `from` has opened. The new link replaces
        // it. The engine of `to` learns this from the `LinkUp` below, so it gets no `LinkDown` for
        // the old link.
        if let Some(old) = self.network.active_links.insert((from, to, 1), id)
            && let Some(old) = self.network.links.get_mut(&old)
        {
            old.open[1] = false;
            old.in_flight[1].clear();
        }
        let peer = self.nodes[from].id;
        self.post(to, Input::LinkUp { peer, side: Side::Reached });
        self.checks.link_cut(self.nodes[from].conns.values(), self.time);
        self.schedule(due, Event::LinkOpened { link: id, life });
    }

    /// Tells the node that opened a link that it can use the link now.
    pub fn link_opened(&mut self, id: u64, life: u64) {
        let Some(link) = self.network.links.get(&id) else { return };
        let [from, to] = link.nodes;
        let dialler = &self.nodes[from];
        if dialler.life != life || !dialler.is_up() || link.open != [true; 2] {
            return self.close_end(id, 0);
        }
        self.network.active_links.insert((from, to, 0), id);
        let peer = self.nodes[to].id;
        self.note(from, &[41, peer.0], || format!("link to {} up", peer.0));
        self.post(from, Input::LinkUp { peer, side: Side::Opener });
    }

    /// Closes all links of a node whose process has ended. The nodes at the other ends notice this
    /// later.
    pub fn close_links(&mut self, at: usize) {
        let ends: Vec<(u64, usize)> = self
            .network
            .links
            .iter()
            .flat_map(|(&id, link)| [0, 1].map(|end| (id, end, link.nodes[end])))
            .filter(|&(.., node)| node == at)
            .map(|(id, end, _)| (id, end))
            .collect();
        for (id, end) in ends {
            self.close_end(id, end);
        }
    }
}

fn side_of(end: usize) -> Side {
    if end == 0 { Side::Opener } else { Side::Reached }
}
