//! The model of a cluster: three nodes and the messages between them. One of the nodes is the
//! leader of the shard with all keys. It permits the nodes to cache keys.
//!
//! Time advances in steps of `STEP_US`. The leader lease lasts `LEASE_US`, and is renewed until the
//! leader is cut off. Another node becomes the leader only after this lease has ended.
//! (`consensus/leader_lease.rs` guarantees this order and has its own tests.) Each node learns of
//! the new leader at a different time.
//!
//! The leader proposes a write to Raft when no other node can read the key from its cache any more.
//! Then the write is applied or lost. Requests and responses travel on links, in order. Messages of
//! the cache protocol can overtake each other and can be duplicated.
//!
//! Everything in flight can be lost at any time. At most `in_flight` items are in flight at a time.
//! If an event adds one more, the next event is the loss of one item, and the search tries the loss
//! of each of them. Clients send new requests only below this limit.

use bytes::Bytes;
use quorate_engine::cache::CacheEffect;
use quorate_engine::cache::client::{CacheClient, Fill};
use quorate_engine::cache::directory::{Directory, WriteId};
use quorate_engine::cache::model_fingerprint::Fingerprint;
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::effect::{Effect, Effects, TICK};
use quorate_protocol::cache::LeaseClaim;
use quorate_protocol::cache::{CacheMessage, Grant, LeaseName};
use quorate_protocol::id::{Boot, NodeId, ShardId, Term};

use crate::messages_in_flight::{History, InFlight, LEASE_US, Proposal, id};

const SHARD: ShardId = ShardId(0);
const STEP_US: u64 = 3 * TICK;
pub(crate) const UNLIMITED: u8 = u8::MAX;

/// Limits of a search: how often each kind of event may happen, and how many states are explored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) keys: usize,
    /// How many reads may find no value in the cache of their node, so that the node must ask the
    /// leader.
    pub(crate) reads: u8,
    pub(crate) writes: u8,
    /// How often a cached key may be removed from a read cache to free memory.
    pub(crate) evictions: u8,
    /// How many messages may be duplicated.
    pub(crate) duplicates: u8,
    /// How often the leader of the shard may be cut off, so that another node becomes the leader.
    pub(crate) failovers: u8,
    pub(crate) steps: u8,
    /// The maximum number of messages and requests in flight at a time.
    pub(crate) in_flight: usize,
    /// The number of states after which the search stops.
    pub(crate) states: usize,
}

/// Notes that an event happens, by subtracting 1 from the number of such events that are still
/// allowed. Returns false if none is allowed any more; then the event must not happen.
fn use_up(budget: &mut u8) -> bool {
    let may = *budget > 0;
    if may && *budget != UNLIMITED {
        *budget -= 1;
    }
    may
}

impl Bounds {
    pub(crate) fn fingerprint(&self, fingerprint: &mut Fingerprint<'_>) {
        let Self { reads, writes, evictions, duplicates, failovers, steps, .. } = *self;
        for budget in [reads, writes, evictions, duplicates, failovers, steps] {
            fingerprint.plain(budget);
        }
    }
}

/// The values that a node has cached, from which it answers reads.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReadCache {
    pub(crate) generation: u64,
    pub(crate) until: u64,
    /// For each key: the number of the cache lease under which the value was cached (`generation`),
    /// and the value. Only values of the present lease may be used.
    pub(crate) values: Vec<Option<(u64, u64)>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) client: CacheClient,
    pub(crate) read_cache: ReadCache,
    /// The newest Raft term of which the node has learned. The shard may already have a leader in a
    /// later term.
    pub(crate) term: Term,
}

#[derive(Debug, Clone)]
pub(crate) struct Model {
    pub(crate) now: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) leader: usize,
    pub(crate) term: Term,
    pub(crate) leader_until: u64,
    pub(crate) cut_off: bool,
    pub(crate) directory: Directory,
    bug: ActiveBug,
    pub(crate) waiting: Vec<(WriteId, Proposal)>,
    pub(crate) proposed: Vec<Proposal>,
    /// For each key: its present value in the state of the shard.
    pub(crate) applied: Vec<u64>,
    /// For each key: the newest value of which a client knows that it was written. No node may
    /// return an older value from its cache.
    pub(crate) acknowledged: Vec<u64>,
    last_value: u64,
    pub(crate) in_flight: Vec<InFlight>,
    pub(crate) budget: Bounds,
    history: History,
}

fn key_name(key: usize) -> Bytes {
    Bytes::from_static([b"k0", b"k1"][key])
}

fn place(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("the model has few nodes")
}

impl Model {
    pub(crate) fn new(bounds: Bounds, bug: ActiveBug) -> Self {
        let node = || {
            let mut client = CacheClient::new(Boot(1), 1);
            client.set_bug(bug);
            client.set_route(SHARD, Some(NodeId(1)), 1);
            Node {
                client,
                read_cache: ReadCache { values: vec![None; bounds.keys], ..ReadCache::default() },
                term: 1,
            }
        };
        let mut directory = Directory::new(SHARD, 1);
        directory.set_bug(bug);
        Self {
            now: 100 * TICK,
            nodes: (1..=3).map(|_| node()).collect(),
            leader: 0,
            term: 1,
            leader_until: 100 * TICK + LEASE_US,
            cut_off: false,
            directory,
            bug,
            waiting: Vec::new(),
            proposed: Vec::new(),
            applied: vec![0; bounds.keys],
            acknowledged: vec![0; bounds.keys],
            last_value: 0,
            in_flight: Vec::new(),
            budget: bounds,
            history: History::default(),
        }
    }

    /// The value of a key in the read cache of a node, if the node may still use it.
    pub(crate) fn cached_value(&self, at: usize, key: usize) -> Option<u64> {
        let read_cache = &self.nodes[at].read_cache;
        let (generation, value) = read_cache.values[key]?;
        (generation == read_cache.generation && self.now < read_cache.until).then_some(value)
    }

    /// Returns every possible next state. If a node can return an outdated value in this state,
    /// returns a description instead.
    pub(crate) fn next(&self) -> Result<Vec<Self>, String> {
        let keys = || (0..self.nodes.len()).flat_map(|at| (0..self.budget.keys).map(move |key| (at, key)));
        for (at, key) in keys() {
            let newest = self.acknowledged[key];
            if let Some(value) = self.cached_value(at, key).filter(|value| *value < newest) {
                return Err(format!(
                    "node {} returns value {value} of key {key} after value {newest} was acknowledged. History:{:?}",
                    at + 1,
                    self.history
                ));
            }
        }
        let mut all = self.each_in_flight("lost", |next, at| drop(next.in_flight.remove(at)), |_| true);
        if self.in_flight.len() > self.budget.in_flight {
            return Ok(all);
        }
        // Most events cannot happen. They change nothing, so the next one can use the same copy.
        let mut unchanged = None;
        let mut step = |what: &'static str, places: &[usize], act: &dyn Fn(&mut Self) -> bool| {
            if act(unchanged.get_or_insert_with(|| self.clone()))
                && let Some(mut next) = unchanged.take()
            {
                next.history.add(what, places, None);
                next.settle();
                all.push(next);
            }
        };
        for (at, key) in keys() {
            step("read", &[at, key], &|next| next.read(at, key));
            step("write", &[at, key], &|next| next.write(at, key));
            step("invalidate for a queued write", &[at, key], &|next| next.invalidate_ahead(at, key));
            step("evict", &[at, key], &|next| next.evict(at, key));
        }
        (0..self.nodes.len()).for_each(|at| step("learn", &[at], &|next| next.learn_leader(at)));
        step("apply", &[], &|next| next.apply());
        step("time passes", &[], &|next| next.advance_time());
        step("leader is cut off", &[], &|next| next.cut_off_leader());
        for leader in 0..self.nodes.len() {
            for kept in 0..=self.proposed.len() {
                step("another node becomes the leader and has some proposals", &[leader, kept], &|next| {
                    next.failover(leader, kept)
                });
            }
        }
        let arrives = |next: &mut Self, at: usize| {
            let in_flight = next.in_flight.remove(at);
            next.deliver(in_flight);
        };
        all.extend(self.each_in_flight("arrives", arrives, |at| self.is_first(at)));
        if self.budget.duplicates > 0 {
            let comes = |next: &mut Self, at: usize| {
                use_up(&mut next.budget.duplicates);
                next.deliver(next.in_flight[at].clone());
            };
            all.extend(self.each_in_flight("arrives, and will arrive again", comes, |at| {
                self.in_flight[at].link().is_none()
            }));
        }
        Ok(all)
    }

    fn each_in_flight(
        &self,
        what: &'static str,
        act: impl Fn(&mut Self, usize),
        may: impl Fn(usize) -> bool,
    ) -> Vec<Self> {
        let one = |at: usize| {
            let mut next = self.clone();
            next.history.add(what, &[], Some(self.in_flight[at].clone()));
            act(&mut next, at);
            next.settle();
            next
        };
        (0..self.in_flight.len()).filter(|at| may(*at)).map(one).collect()
    }

    /// Returns true if an item in flight can arrive next. Requests and responses on the same link
    /// arrive in order, so only the first of them can.
    fn is_first(&self, at: usize) -> bool {
        let link = self.in_flight[at].link();
        link.is_none() || self.in_flight[..at].iter().all(|before| before.link() != link)
    }

    /// Returns true if a client may send a request, because fewer items are in flight than the
    /// limit.
    fn has_room(&self) -> bool {
        self.in_flight.len() < self.budget.in_flight
    }

    fn read(&mut self, at: usize, key: usize) -> bool {
        if self.cached_value(at, key).is_some() || !self.has_room() || !use_up(&mut self.budget.reads) {
            return false;
        }
        let node = &mut self.nodes[at];
        let claim = node.client.lease_claim(self.now, SHARD);
        self.in_flight.push(InFlight::Read { node: at, key, claim, term: node.term });
        true
    }

    fn write(&mut self, at: usize, key: usize) -> bool {
        if !self.has_room() || !use_up(&mut self.budget.writes) {
            return false;
        }
        let node = &mut self.nodes[at];
        let released_grant = node.client.give_up(SHARD, &[key_name(key)]);
        self.in_flight.push(InFlight::Write { node: at, key, released_grant, term: node.term });
        true
    }

    /// The leader invalidates the key of a write that waits behind another one. The write may still
    /// be refused, which the model represents as its loss.
    fn invalidate_ahead(&mut self, at: usize, key: usize) -> bool {
        let released = self.in_flight.iter().find_map(|item| match *item {
            InFlight::Write { node, key: of, released_grant, term }
                if (node, of, term) == (at, key, self.term) =>
            {
                Some(released_grant)
            }
            _ => None,
        });
        let Some(released) = released.filter(|_| self.directory.is_cached(self.now, &key_name(key))) else {
            return false;
        };
        self.directory.invalidate(self.now, &[key_name(key)], id(at), released);
        true
    }

    fn evict(&mut self, at: usize, key: usize) -> bool {
        if self.cached_value(at, key).is_none() || !use_up(&mut self.budget.evictions) {
            return false;
        }
        self.nodes[at].read_cache.values[key] = None;
        self.nodes[at].client.evicted(vec![(SHARD, key_name(key))]);
        true
    }

    /// A node learns which node is the leader now. Returns false if the node knew this already.
    fn learn_leader(&mut self, at: usize) -> bool {
        let node = &mut self.nodes[at];
        if node.term == self.term {
            return false;
        }
        node.term = self.term;
        node.client.set_route(SHARD, Some(id(self.leader)), self.term);
        true
    }

    fn deliver(&mut self, in_flight: InFlight) {
        match in_flight {
            InFlight::Message { from, to, message } if message.is_for_leader() => {
                if to == self.leader {
                    self.directory.receive(self.now, self.leader_until, id(from), message);
                }
            }
            InFlight::Message { from, to, message } => {
                self.nodes[to].client.receive(self.now, id(from), message)
            }
            InFlight::Read { node, key, claim, term } => {
                if term == self.term && self.now < self.leader_until {
                    let (now, reader) = (self.now, (id(node), Boot(1)));
                    let epoch = self.directory.epoch_for(now, self.leader_until, reader, claim);
                    let grant = epoch
                        .and_then(|epoch| self.directory.grant(now, id(node), epoch, &key_name(key), false));
                    self.answer(node, key, self.applied[key], grant, false);
                }
            }
            InFlight::Response { node, key, value, grant, written } => {
                let value = Some(Bytes::copy_from_slice(&value.to_le_bytes()));
                // The keys of the model never expire, so the time of the request does not matter.
                let fill =
                    Fill { key: key_name(key), value, is_hash: false, grant, sent_us: self.now, written };
                self.nodes[node].client.fill(self.now, fill);
            }
            InFlight::Write { node, key, released_grant, term } => {
                if term == self.term {
                    let proposal = Proposal { node, key };
                    match self.directory.close(self.now, &[key_name(key)], id(node), released_grant) {
                        Some(write) => self.waiting.push((write, proposal)),
                        None => self.proposed.push(proposal),
                    }
                }
            }
        }
    }

    /// Sends the response to a read or a write. If the leader did not permit the node to cache the
    /// key, the response changes no cache, so the model leaves it out.
    fn answer(&mut self, node: usize, key: usize, value: u64, grant: Option<Grant>, written: bool) {
        self.in_flight.extend(grant.map(|grant| InFlight::Response { node, key, value, grant, written }));
    }

    /// Commits, applies and acknowledges the first proposed write. The other proposed writes must
    /// wait, because a log is applied in order.
    fn apply(&mut self) -> bool {
        if self.proposed.is_empty() {
            return false;
        }
        let (node, key, value) = self.commit();
        let owner = self.directory.open(&[key_name(key)]);
        let grant = owner
            .filter(|owner| self.now < self.leader_until && *owner == id(node))
            .and_then(|owner| self.directory.grant_written(self.now, owner, &key_name(key)));
        self.answer(node, key, value, grant, true);
        true
    }

    fn commit(&mut self) -> (usize, usize, u64) {
        let Proposal { node, key } = self.proposed.remove(0);
        self.last_value += 1;
        (self.applied[key], self.acknowledged[key]) = (self.last_value, self.last_value);
        (node, key, self.last_value)
    }

    fn advance_time(&mut self) -> bool {
        if !use_up(&mut self.budget.steps) {
            return false;
        }
        self.now += STEP_US;
        if !self.cut_off {
            self.leader_until = self.now + LEASE_US;
        }
        self.directory.tick(self.now);
        self.nodes.iter_mut().for_each(|node| node.client.tick(self.now));
        true
    }

    fn cut_off_leader(&mut self) -> bool {
        let may = !self.cut_off && use_up(&mut self.budget.failovers);
        self.cut_off |= may;
        may
    }

    /// The leader lease has ended, and another node becomes the leader. Its log contains the first
    /// `kept` proposals of the former leader.
    fn failover(&mut self, leader: usize, kept: usize) -> bool {
        if !self.cut_off || self.now < self.leader_until || leader == self.leader {
            return false;
        }
        for _ in 0..kept {
            self.commit();
        }
        self.proposed.clear();
        self.waiting.clear();
        (self.leader, self.term, self.cut_off) = (leader, self.term + 1, false);
        self.leader_until = self.now + LEASE_US;
        self.directory = Directory::new(SHARD, self.term);
        self.directory.set_bug(self.bug);
        self.learn_leader(leader);
        true
    }

    /// Performs the effects and sends the messages that the engine's cache code has produced on all
    /// nodes. Then removes all items in flight that can no longer change anything, so that the
    /// search has fewer different states to explore.
    fn settle(&mut self) {
        loop {
            let mut any = false;
            for at in 0..self.nodes.len() {
                let Node { client, read_cache, .. } = &mut self.nodes[at];
                let mut effects = Effects::new();
                client.take_effects(&mut effects);
                effects.into_iter().for_each(|effect| read_cache.perform(effect));
                for (to, message) in client.take_messages() {
                    any = true;
                    self.send(at, place(to), message);
                }
            }
            for (to, message) in self.directory.take_messages() {
                any = true;
                self.send(self.leader, place(to), message);
            }
            for write in self.directory.take_ready() {
                let at = self
                    .waiting
                    .iter()
                    .position(|(waiting, _)| *waiting == write)
                    .expect("the write is waiting");
                let (_, proposal) = self.waiting.remove(at);
                self.proposed.push(proposal);
            }
            if !any {
                break;
            }
        }
        let mut in_flight = std::mem::take(&mut self.in_flight);
        let all = in_flight.clone();
        in_flight.retain(|one| self.can_have_effect(one, &all));
        self.in_flight = in_flight;
    }

    /// Sends a message of the cache protocol. If the leader of the shard sends it to itself, it
    /// arrives at once.
    fn send(&mut self, from: usize, to: usize, message: CacheMessage) {
        let in_flight = InFlight::Message { from, to, message };
        if from == to { self.deliver(in_flight) } else { self.in_flight.push(in_flight) }
    }

    /// Returns true if an item in flight can still change the state of a node, now or later.
    fn can_have_effect(&self, in_flight: &InFlight, others: &[InFlight]) -> bool {
        match in_flight {
            InFlight::Message { from, to, message } if message.is_for_leader() => {
                *to == self.leader
                    && term_of(message) == self.term
                    && self.directory.can_use(id(*from), message)
            }
            InFlight::Message { to, message, .. } => match message {
                CacheMessage::Lease(granted) => self.nodes[*to].client.can_use_lease(self.now, granted),
                CacheMessage::Invalid(message) => {
                    let waits =
                        message.lease.term == self.term && self.directory.awaits_answer(message.number);
                    waits || self.nodes[*to].client.can_use_invalidation(message)
                }
                _ => true,
            },
            InFlight::Read { node, claim, term, .. } => {
                let is_usable = match *claim {
                    LeaseClaim::Held { epoch } => self.directory.has_lease(id(*node), epoch),
                    LeaseClaim::Requested { sent_us } => self.now < sent_us + LEASE_US,
                };
                *term == self.term && is_usable
            }
            InFlight::Write { term, .. } => *term == self.term,
            InFlight::Response { node, key, grant, .. } => {
                let LeaseName { term, epoch, .. } = grant.lease;
                let granted = |other: &InFlight| match other {
                    InFlight::Message { to, message: CacheMessage::Lease(granted), .. } => {
                        to == node && granted.lease == grant.lease
                    }
                    _ => false,
                };
                let client = &self.nodes[*node].client;
                let may_have = client.has_lease(&grant.lease)
                    || term == self.term && self.directory.has_lease(id(*node), epoch)
                    || others.iter().any(granted);
                may_have && client.can_use_grant(&key_name(*key), grant)
            }
        }
    }
}

fn term_of(message: &CacheMessage) -> Term {
    match message {
        CacheMessage::LeaseRequest(want) => want.lease.term,
        CacheMessage::Lease(granted) => granted.lease.term,
        CacheMessage::Invalid(invalidation) => invalidation.lease.term,
        CacheMessage::Purged(purged) => purged.lease.term,
        CacheMessage::Evicted(evicted) => evicted.lease.term,
        CacheMessage::Recall(lease) | CacheMessage::Returned(lease) | CacheMessage::Flush(lease) => {
            lease.term
        }
        CacheMessage::Changed(changed) => changed.lease.term,
        CacheMessage::Noted(noted) => noted.lease.term,
    }
}

impl ReadCache {
    fn perform(&mut self, effect: Effect) {
        let at = |key: &Bytes| usize::from(key[1] - b'0');
        match effect {
            Effect::Cache(CacheEffect::Lease { generation, until, .. }) => {
                (self.generation, self.until) = (generation, until);
            }
            Effect::Cache(CacheEffect::Fill { key, generation, value, .. }) => {
                let value = value.and_then(|value| value[..].try_into().ok()).map(u64::from_le_bytes);
                self.values[at(&key)] =
                    Some((generation, value.expect("the values of the model are numbers")));
            }
            Effect::Cache(CacheEffect::Purge { keys, .. }) => {
                keys.iter().for_each(|key| self.values[at(key)] = None);
            }
            _ => {}
        }
    }
}
