//! Slow and changing links: nodes measure their round trips, and the frames of a link wait in the
//! same queue as in the server.

use quorate_engine::effect::Input;
use quorate_protocol::peer::LinkFrame;

use super::World;
use crate::parts::event::Event;

const PING_INTERVAL_US: u64 = 250_000;

impl World {
    /// Gives each node its round trips. Sometimes changes the links first.
    pub fn ping(&mut self) {
        let Some(wires) = &mut self.network.wires else { return };
        if !self.load_stopped && (self.time == 0 || wires.rng.chance(80)) {
            wires.change();
        }
        let blocked = &self.network.blocked;
        let linked = self.network.active_links.keys().filter(|&&(from, to, end)| {
            end == 0 && !blocked[from][to] && !blocked[to][from] && self.time >= self.nodes[to].paused_until
        });
        let samples: Vec<_> =
            linked.map(|&(from, to, _)| (from, to, wires.measured_round_trip_us(from, to))).collect();
        for (from, to, sample_us) in samples {
            self.post(from, Input::RoundTrip { peer: self.nodes[to].id, sample_us });
        }
        self.schedule(self.time + PING_INTERVAL_US, Event::Ping);
    }

    /// Queues a frame at one end of a link.
    pub fn queue_on_link(&mut self, id: u64, end: usize, frame: LinkFrame) {
        let Some(link) = self.network.links.get_mut(&id) else { return };
        link.senders[end].queue.push(frame);
        if !std::mem::replace(&mut link.senders[end].is_busy, true) {
            self.schedule(self.time, Event::LinkSend { link: id, end });
        }
    }

    /// Sends the small frames of one turn, and the large frame that was begun in the turn before.
    pub fn continue_link(&mut self, id: u64, end: usize) {
        let Some(link) = self.network.links.get_mut(&id).filter(|link| link.open[end]) else { return };
        let sender = &mut link.senders[end];
        let mut frames = sender.queue.take_small();
        frames.extend(sender.large.take());
        sender.queue.finish_large();
        sender.large = sender.queue.take_large();
        sender.is_busy = !frames.is_empty() || sender.large.is_some();
        if let Some(wires) = self.network.wires.as_ref().filter(|_| sender.is_busy) {
            let next = self.time + wires.sending_us(frames.iter().map(LinkFrame::weight).sum());
            self.schedule(next, Event::LinkSend { link: id, end });
        }
        frames.into_iter().for_each(|frame| self.transmit_on_link(id, end, frame));
    }
}
