//! Describes which jobs a retry or a removal reaches. The question, the commands and the report of
//! such an action all come from this one description.
//!
//! A first id names a job in all groups, and any other id in one group. So the id in a row of a
//! list can reach more than that row, or less than all groups.
//!
//! Invariant: the `targets` change jobs only in `groups`, unless `reaches_all_groups` is set.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::Reply;

use super::reader::{Reader, bytes_in, field, number_in, rows_of, words};
use super::reasons::has_reason;

/// The values of `waits_for` whose wait a retry does not end.
const STEP_WAITS: [&[u8]; 4] = [b"signal", b"sleep", b"children", b"inbox"];

/// What an action does with jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobChange {
    /// QRETRY.
    Retry,
    /// QREMOVE.
    Remove,
}

/// How a command names a job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The option GROUP of QRETRY, if the id alone could reach other groups.
    pub group: Option<Bytes>,
    /// A first or a present id.
    pub id: u64,
}

/// The children of one job, by the state of their entries.
#[derive(Debug, Clone, Copy, Default)]
pub struct ChildCounts {
    /// Those that have not ended.
    pub open: u64,
    /// Those that have died, expired or were removed.
    pub failed: u64,
}

/// The jobs that one action reaches.
#[derive(Debug)]
pub struct JobScope {
    change: JobChange,
    has_several_groups: bool,
    /// What the commands must name.
    pub targets: BTreeSet<Target>,
    /// The number of jobs in each group.
    pub groups: BTreeMap<Bytes, u64>,
    /// True if the jobs also leave the groups in which the list has not found them.
    pub reaches_all_groups: bool,
    /// The number of jobs that a retry only wakes. Unchanged code then waits again.
    pub waiting: u64,
    /// The number of children whose parent is gone.
    pub without_parent: u64,
    /// The number of unfinished children whose removal their parent sees as a failure.
    pub with_parent: u64,
    /// The first id of the first job that may have children.
    pub possible_parent: Option<u64>,
    /// Known only for a single job.
    pub children: Option<ChildCounts>,
    /// The dead letters that a retry of a list leaves, as REDRIVE does. They are no targets.
    pub skipped: Vec<u64>,
}

impl JobScope {
    /// Returns a scope without jobs.
    pub async fn new(reader: &impl Reader, topic: &[u8], change: JobChange) -> Self {
        let info = reader.read(words(&[b"QINFO", topic])).await;
        Self {
            change,
            has_several_groups: info.failure().is_some() || rows_of(field(&info, "groups")).len() > 1,
            targets: BTreeSet::new(),
            groups: BTreeMap::new(),
            reaches_all_groups: false,
            waiting: 0,
            without_parent: 0,
            with_parent: 0,
            possible_parent: None,
            children: None,
            skipped: Vec::new(),
        }
    }

    /// Returns the scope of one id, with the reply to its QGET. Only a retry can have a `group`.
    ///
    /// Without a group, the id is a target also if the job cannot be read.
    pub async fn of_job(
        reader: &impl Reader,
        topic: &[u8],
        change: JobChange,
        id: u64,
        group: Option<&[u8]>,
    ) -> (Self, Reply) {
        let mut scope = Self::new(reader, topic, change).await;
        let id_text = id.to_string();
        let read = |command| reader.read(words(&[command, topic, id_text.as_bytes(), b"MAXBODY", b"0"]));
        let job = read(b"QGET").await;
        let is_reached = |row: &&Reply| {
            group.is_none_or(|name| bytes_in(row, "group") == name)
                && (change == JobChange::Remove || can_be_retried(row))
        };
        for row in rows_of(field(&job, "groups")).iter().filter(is_reached) {
            scope.count(&job, row);
            if group.is_some() {
                scope.targets.insert(scope.retry_target(&job, row));
            }
        }
        if group.is_none() || job.failure().is_some() {
            scope.targets.insert(Target { group: group.map(Bytes::copy_from_slice), id });
        }
        if scope.possible_parent.is_some() {
            scope.children = count_children(&read(b"QSTEPS").await);
        }
        (scope, job)
    }

    /// Adds a row of PEEK, in those of its groups that have the `reason`.
    pub fn add_listed(&mut self, job: &Reply, reason: Option<&[u8]>) {
        if self.change == JobChange::Retry && *field(job, "no_redrive") != Reply::Nil {
            return self.skipped.extend(number_in(job, "id"));
        }
        let has_wanted_reason =
            |row: &&Reply| reason.is_none_or(|it| has_reason(bytes_in(row, "reason"), it));
        for row in rows_of(field(job, "groups")).iter().filter(has_wanted_reason) {
            self.count(job, row);
            let target = match self.change {
                JobChange::Retry => self.retry_target(job, row),
                JobChange::Remove if bytes_in(row, "state") == b"dead" => {
                    Target { group: None, id: id_in(row, "id") }
                }
                JobChange::Remove => self.removal_from_all_groups(job, row),
            };
            self.targets.insert(target);
        }
    }

    /// Returns false if the topic has only the default group, which a sentence need not name.
    #[must_use]
    pub fn names_groups(&self) -> bool {
        self.has_several_groups || self.groups.keys().any(|group| group != DEFAULT_GROUP)
    }

    fn count(&mut self, job: &Reply, row: &Reply) {
        let group = bytes_in(row, "group");
        *self.groups.entry(Bytes::copy_from_slice(group)).or_default() += 1;
        // Only the default group has steps, children and parents.
        if group != DEFAULT_GROUP {
            return;
        }
        if number_in(job, "steps") > Some(0) {
            self.possible_parent.get_or_insert(id_in(job, "first_id"));
        }
        if self.change == JobChange::Retry {
            self.waiting += u64::from(STEP_WAITS.contains(&bytes_in(row, "waits_for")));
            self.without_parent += number_in(job, "parent_gone").unwrap_or(0);
        } else if bytes_in(row, "state") != b"dead" && *field(job, "parent_gone") == Reply::Nil {
            self.with_parent += u64::from(*field(job, "parent") != Reply::Nil);
        }
    }

    fn retry_target(&self, job: &Reply, row: &Reply) -> Target {
        let id = id_in(row, "id");
        let is_shared = self.has_several_groups && id == id_in(job, "first_id");
        Target { group: is_shared.then(|| Bytes::copy_from_slice(bytes_in(row, "group"))), id }
    }

    /// QREMOVE cannot take a message that groups share from one of them.
    fn removal_from_all_groups(&mut self, job: &Reply, row: &Reply) -> Target {
        let id = id_in(job, "first_id");
        self.reaches_all_groups = self.has_several_groups;
        // The row does not show the steps that the job has in the default group.
        let is_default = |row: &Reply| bytes_in(row, "group") == DEFAULT_GROUP;
        if !is_default(row) && !rows_of(field(job, "groups")).iter().any(is_default) {
            self.possible_parent.get_or_insert(id);
        }
        Target { group: None, id }
    }
}

fn id_in(map: &Reply, name: &str) -> u64 {
    number_in(map, name).unwrap_or(0)
}

/// Takes a row of the field `groups`.
fn can_be_retried(row: &Reply) -> bool {
    match bytes_in(row, "state") {
        b"delayed" => bytes_in(row, "waits_for") != b"unique",
        state => state == b"dead",
    }
}

/// Takes the reply to QSTEPS.
fn count_children(entries: &Reply) -> Option<ChildCounts> {
    let count = |state: &[u8]| {
        let is_counted = |it: &&Reply| bytes_in(it, "kind") == b"child" && bytes_in(it, "state") == state;
        rows_of(entries).iter().filter(is_counted).count() as u64
    };
    entries.failure().is_none().then(|| ChildCounts { open: count(b"open"), failed: count(b"failed") })
}
