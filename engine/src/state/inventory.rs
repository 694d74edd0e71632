//! A list of all that clients have stored in a shard. The simulator compares these lists to find
//! out what a command has deleted. A node never makes one, because that reads every row.

use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::id::{ClientId, ConnId, NodeId, SessionId};
use quorate_protocol::op::{EventOutcome, Headers};

use crate::state::id_hash::IdHash;

/// The names of a topic and of one of its groups.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupName {
    pub topic: Bytes,
    pub group: Bytes,
}

/// A message that one group has not settled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedMessage {
    pub id: u64,
    pub place: Rc<GroupName>,
    /// The result of `content_hash`.
    pub content: u64,
    /// The ID that PUB has returned, if the message has moved and its level records this.
    pub first_id: Option<u64>,
    /// For a dead letter, the group in which it has failed.
    pub origin: Option<Rc<GroupName>>,
    pub unique: Option<Bytes>,
    /// The first ID of its parent. Only the default group knows it, and no dead letter.
    pub parent: Option<u64>,
}

/// An event in the history of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedEvent {
    pub id: u64,
    pub place: Rc<GroupName>,
    pub first_id: u64,
    pub outcome: EventOutcome,
    /// The result of `content_hash`, if the event has the message.
    pub content: Option<u64>,
}

/// Something that a client has stored. With other contents, it is another item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Key {
        key: Bytes,
        version: u64,
        value: Bytes,
    },
    Field {
        key: Bytes,
        field: Vec<u8>,
        value: Vec<u8>,
    },
    Group(Rc<GroupName>),
    /// The encoded settings of a topic, unless they are the defaults.
    Settings {
        topic: Bytes,
        keeps_expired: bool,
        dead_ttl_ms: Option<u64>,
        encoded: Bytes,
    },
    /// The encoded pause and limits of a group.
    Throttle {
        place: Rc<GroupName>,
        encoded: Bytes,
    },
    /// The encoded pause and own limits of a tenant.
    Tenant {
        topic: Bytes,
        name: Bytes,
        encoded: Bytes,
    },
    Message(ListedMessage),
    Reason {
        id: u64,
        place: Rc<GroupName>,
        text: Bytes,
    },
    PublisherId {
        topic: Bytes,
        id: IdHash,
        message: u64,
    },
    History {
        topic: Bytes,
        events: u32,
        age_ms: u64,
    },
    Event(ListedEvent),
    /// Without an `owner`, the lock belongs to `Lifetime::holder`.
    Lock {
        name: Bytes,
        token: u64,
        owner: Option<Bytes>,
    },
    NodeSession(NodeId, SessionId),
    ClientSession(ClientId),
    Reply {
        client: ClientId,
        seq: u64,
        bytes: usize,
    },
    Script {
        loaded: u64,
        sha: Bytes,
        bytes: usize,
    },
    User(String),
}

/// What may end an item without a command. Times are shard times.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lifetime {
    pub deadline: Option<u64>,
    /// The connection that owns a lock, or has leased a message.
    pub holder: Option<ConnId>,
    /// The earliest end of a message's lease.
    pub leased_until: Option<u64>,
}

pub type Listed = (Item, Lifetime);

impl Item {
    pub(super) fn lasting(self) -> Listed {
        (self, Lifetime::default())
    }

    pub(super) fn until(self, deadline: impl Into<Option<u64>>) -> Listed {
        (self, Lifetime { deadline: deadline.into(), ..Lifetime::default() })
    }
}

/// Returns a hash of a message's body and headers.
#[must_use]
pub fn content_hash(body: &Bytes, headers: Option<&Headers>) -> u64 {
    let texts = headers.iter().flat_map(|headers| &headers.0).flat_map(|(name, value)| [name, value]);
    texts.chain([body]).fold(0, |hash, text| xxhash_rust::xxh3::xxh3_64_with_seed(text, hash))
}

/// For each part of the state: its digest, and its items in ascending order.
#[derive(Debug, Default)]
pub struct Inventory(pub(super) Vec<(u64, Rc<Vec<Listed>>)>);

impl Inventory {
    pub fn iter(&self) -> impl Iterator<Item = &Listed> {
        self.0.iter().flat_map(|(_, items)| items.iter())
    }

    pub fn items(&self) -> impl Iterator<Item = &Item> {
        self.iter().map(|(item, _)| item)
    }

    /// Returns the items that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &Self) -> Vec<&Listed> {
        let mut missing = Vec::new();
        for (at, (digest, items)) in self.0.iter().enumerate() {
            let mut others = match other.0.get(at) {
                Some((same, _)) if same == digest => continue,
                part => part.map_or(&[][..], |(_, others)| others).iter().peekable(),
            };
            missing.extend(items.iter().filter(|(item, _)| {
                while let Some((other, _)) = others.next_if(|(other, _)| other <= item) {
                    if other == item {
                        return false;
                    }
                }
                true
            }));
        }
        missing
    }
}
