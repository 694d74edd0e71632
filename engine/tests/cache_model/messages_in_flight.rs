//! Parts of a state in the model test of the cache, which explores every order of events: requests
//! and messages in flight, writes that are not applied yet, and the events that led to the state.

use std::num::NonZeroU64;
use std::sync::Arc;

use quorate_engine::cache::model_fingerprint::{Fingerprint, Kind};
use quorate_engine::effect::TICK;
use quorate_protocol::cache::LeaseClaim;
use quorate_protocol::cache::{CacheMessage, Grant};
use quorate_protocol::id::{NodeId, Term};

/// The duration of the leader lease, in microseconds.
pub(crate) const LEASE_US: u64 = 9 * TICK;

pub(crate) fn id(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

#[derive(Debug, Clone)]
pub(crate) enum InFlight {
    Message { from: usize, to: usize, message: CacheMessage },
    Read { node: usize, key: usize, claim: LeaseClaim, term: Term },
    Write { node: usize, key: usize, released_grant: Option<NonZeroU64>, term: Term },
    Response { node: usize, key: usize, value: u64, grant: Grant, written: bool },
}

impl InFlight {
    /// Returns the link that carries this item, and its direction: the node that opened the link,
    /// and true if the item travels to the leader of the shard. A link is a connection on which a
    /// node forwards requests to the leader and gets the responses. Returns `None` for a message of
    /// the cache protocol, which does not use links.
    pub(crate) fn link(&self) -> Option<(usize, bool)> {
        match self {
            Self::Message { .. } => None,
            Self::Read { node, .. } | Self::Write { node, .. } => Some((*node, true)),
            Self::Response { node, .. } => Some((*node, false)),
        }
    }

    /// Adds this item to the fingerprint by which the search recognizes equal states. The first two
    /// numbers that this function adds identify the link, so that items of the same link can be
    /// sorted together.
    pub(crate) fn fingerprint(&self, fingerprint: &mut Fingerprint<'_>) {
        let (way, node) = match self {
            Self::Message { from, to, message } => (3_u8, if message.is_for_leader() { *from } else { *to }),
            Self::Read { node, .. } | Self::Write { node, .. } => (1, *node),
            Self::Response { node, .. } => (2, *node),
        };
        let place = fingerprint.place(Some(id(node)));
        fingerprint.plain(way);
        fingerprint.plain(place);
        match self {
            Self::Message { message, .. } => fingerprint.message(place, message, LEASE_US),
            Self::Read { key, claim, term, .. } => {
                [1, *key as u64, *term].into_iter().for_each(|number| fingerprint.plain(number));
                match *claim {
                    LeaseClaim::Held { epoch } => fingerprint.number(Kind::Epoch(place), epoch),
                    LeaseClaim::Requested { sent_us } => fingerprint.elapsed(sent_us, LEASE_US),
                }
            }
            Self::Write { key, released_grant, term, .. } => {
                [2, *key as u64, *term].into_iter().for_each(|number| fingerprint.plain(number));
                fingerprint.number(Kind::Number(place), released_grant.map_or(0, NonZeroU64::get));
            }
            Self::Response { key, value, grant, written, .. } => {
                [3, *key as u64].into_iter().for_each(|number| fingerprint.plain(number));
                fingerprint.lease(place, &grant.lease);
                fingerprint.number(Kind::Number(place), grant.number);
                fingerprint.number(Kind::Value, *value);
                fingerprint.plain(grant.exclusive);
                fingerprint.plain(*written);
            }
        }
    }
}

/// A write that the leader of the shard has accepted but not applied. It waits until other nodes
/// have removed the key from their caches, or it is in the log already.
#[derive(Debug, Clone)]
pub(crate) struct Proposal {
    pub(crate) node: usize,
    pub(crate) key: usize,
}

impl Proposal {
    pub(crate) fn fingerprint(&self, fingerprint: &mut Fingerprint<'_>) {
        fingerprint.node(Some(id(self.node)));
        fingerprint.count(self.key);
    }
}

/// The events that led to a state, newest first. They are printed when a test fails.
#[derive(Clone, Default)]
pub(crate) struct History(Option<Arc<Event>>);

struct Event {
    what: &'static str,
    places: Vec<usize>,
    in_flight: Option<InFlight>,
    before: History,
}

impl History {
    pub(crate) fn add(&mut self, what: &'static str, places: &[usize], in_flight: Option<InFlight>) {
        let event = Event { what, places: places.to_vec(), in_flight, before: self.clone() };
        *self = Self(Some(Arc::new(event)));
    }
}

impl std::fmt::Debug for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some(last) = &self.0 else { return Ok(()) };
        let Event { what, places, in_flight, before } = &**last;
        write!(f, "{before:?}\n  {what} {places:?} {in_flight:?}")
    }
}
