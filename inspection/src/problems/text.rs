//! The sentences of a problem, in parts: the page makes links of them, and each program escapes
//! the names in its own way.

use bytes::Bytes;

use crate::workers::{LockUser, Worker};

/// A job, a schedule or a request for a lock is late after this time.
pub const LATE_MS: u64 = 30_000;
/// A sentence names this many topics or workers, and counts the others.
const NAMED_MAX: usize = 3;

/// What a part of a text refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// The jobs of a topic that are in one state.
    Jobs {
        /// The topic.
        topic: Bytes,
        /// As in PEEK.
        state: &'static str,
        /// `None` stands for all groups.
        group: Option<Bytes>,
    },
    /// A job, by its topic and its ID.
    Job(Bytes, u64),
    /// A table of the page, and perhaps the name of one of its rows.
    Table(&'static str, Option<Bytes>),
}

/// A piece of a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// Any bytes, if this is a name.
    pub text: Bytes,
    /// True if a user has chosen the text. It must be shown in quotes, and never be interpreted.
    pub is_name: bool,
    /// What it refers to.
    pub place: Option<Place>,
}

/// One or more sentences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Text {
    /// Their pieces, with the spaces between them.
    pub parts: Vec<Part>,
}

impl Place {
    pub(super) fn jobs(topic: &[u8], state: &'static str) -> Self {
        Self::Jobs { topic: Bytes::copy_from_slice(topic), state, group: None }
    }
}

impl Text {
    pub(super) fn of(words: impl Into<String>) -> Self {
        Self::default().words(words)
    }

    /// Makes a sentence of a clause, which refers to a table.
    pub(super) fn sentence(clause: &str, table: &'static str) -> Self {
        let mut letters = clause.chars();
        let first = letters.next().map(|first| first.to_ascii_uppercase());
        let sentence = String::from_iter(first.into_iter().chain(letters).chain(['.']));
        Self::default().link(sentence, Place::Table(table, None))
    }

    fn with(mut self, text: Bytes, is_name: bool, place: Option<Place>) -> Self {
        self.parts.push(Part { text, is_name, place });
        self
    }

    pub(super) fn words(self, words: impl Into<String>) -> Self {
        self.with(words.into().into(), false, None)
    }

    pub(super) fn link(self, words: impl Into<String>, place: Place) -> Self {
        self.with(words.into().into(), false, Some(place))
    }

    pub(super) fn name(self, name: &[u8], place: Option<Place>) -> Self {
        self.with(Bytes::copy_from_slice(name), true, place)
    }

    pub(super) fn topic(self, topic: &[u8], state: &'static str) -> Self {
        self.name(topic, Some(Place::jobs(topic, state)))
    }

    pub(super) fn job(self, topic: &[u8], id: u64) -> Self {
        self.link(format!("job {id}"), Place::Job(Bytes::copy_from_slice(topic), id))
    }

    pub(super) fn worker(self, worker: &Worker) -> Self {
        // `workers.js` gives its rows these keys.
        let row = |key| Place::Table("workers", key);
        match (&worker.name, worker.node, worker.client) {
            (Some(name), ..) => self.name(name, Some(row(Some(name.clone())))),
            (None, Some(node), Some(client)) => {
                let key = format!("client {client} of node {node}");
                self.link(key.clone(), row(Some(key.into())))
            }
            (None, ..) => self.link("without a name", row(None)),
        }
    }

    /// Names the holder of a lock, which has this owner.
    pub(super) fn lock_user(self, user: LockUser<'_>, owner: &[u8]) -> Self {
        let text = match (user.job_id, user.topic) {
            (Some(id), Some(topic)) => self.job(topic, id).words(" of ").topic(topic, "leased"),
            (Some(id), None) => self.words(format!("job {id}")),
            (None, _) => self.name(owner, None),
        };
        match user.worker {
            Some(worker) => text.words(" on the worker ").worker(worker),
            None => text,
        }
    }

    /// Adds the first items, and counts the others with a link that `rest` makes from the next one.
    pub(super) fn list<T>(
        mut self,
        items: &[T],
        noun: &str,
        add: impl Fn(Self, &T) -> Self,
        rest: impl Fn(&T) -> Place,
    ) -> Self {
        for (at, item) in items.iter().take(NAMED_MAX).enumerate() {
            self = match at {
                0 => self,
                _ if at + 1 == items.len() => self.words(" and "),
                _ => self.words(", "),
            };
            self = add(self, item);
        }
        match items.get(NAMED_MAX) {
            Some(next) => {
                let others = plural((items.len() - NAMED_MAX) as u64, &format!("more {noun}"));
                self.words(" and ").link(others, rest(next))
            }
            None => self,
        }
    }

    /// Each place is one of `Place::Jobs`.
    pub(super) fn topics(self, places: &[Place]) -> Self {
        let row = |place: &Place| Place::Table("topics", Some(topic_of(place)));
        self.list(places, "topic", |text, place| text.name(&topic_of(place), Some(place.clone())), row)
    }
}

pub(super) fn topic_of(place: &Place) -> Bytes {
    match place {
        Place::Jobs { topic, .. } | Place::Job(topic, _) => topic.clone(),
        Place::Table(..) => Bytes::new(),
    }
}

pub(super) fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A long time in coarse steps, so that a screen reader does not repeat the text after each poll.
pub(super) fn over(ms: u64) -> String {
    match ms / 60_000 {
        0 => format!("over {} s", LATE_MS / 1000),
        minutes @ 1..120 => format!("over {minutes} min"),
        minutes => format!("over {} h", minutes / 60),
    }
}
