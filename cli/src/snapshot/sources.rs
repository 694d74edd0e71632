//! Asks nodes to write snapshots, and copies one snapshot of each shard.
//!
//! Invariant: all snapshots in a backup were written after `quorate snapshot save` was started. So
//! the backup contains everything that was acknowledged before the start.
//!
//! A node is read only through the connection on which it has said who it is.
//!
//! Nodes also write snapshots on their own schedule, and keep only the newest one of each shard. If
//! a snapshot disappears while it is copied, then the newer one is copied from its beginning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Connector, Error, SnapshotInfo};
use quorate_protocol::backup::{Part, Writer};
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Code;
use quorate_protocol::snapshot_chunks::Checker;
use quorate_protocol::wire::Wire as _;

use super::file::BackupFile;
use crate::connection::{NODE_TIMEOUT, SNAPSHOT_TIMEOUT, View, more_telling};
use crate::contacts::{Contact, Contacts};
use crate::error::{CliError, UNAVAILABLE};
use crate::progress::Progress;

/// How many times the copy of a snapshot may begin again because the node has replaced the snapshot
/// by a newer one. After that, another node is tried.
const COPY_ATTEMPTS_MAX: usize = 20;
/// How long a node may take for one piece of a snapshot, or refuse it, before another node is
/// tried. On a new connection, TCP needs several round trips for a piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// A node that has written snapshots for this backup.
struct Source {
    contact: Contact,
    list: BTreeMap<u64, SnapshotInfo>,
}

/// The nodes that can provide snapshots.
pub(super) struct Sources {
    connector: Connector,
    /// The nodes that were not asked for snapshots yet.
    unused: BTreeMap<u64, Result<Contact, Error>>,
    /// For each shard, the nodes that have a replica of it. A node is removed from the lists when
    /// an error shows that it cannot provide snapshots.
    holders: BTreeMap<u64, BTreeSet<u64>>,
    ready: BTreeMap<u64, Source>,
    last: Option<Error>,
    pub(super) progress: Progress,
}

impl Sources {
    pub(super) fn of(connector: Connector, view: &View, contacts: Contacts) -> Self {
        let unused = contacts.into_members();
        let known = |nodes: &[u64]| nodes.iter().copied().filter(|node| unused.contains_key(node)).collect();
        let shards = view.shards.iter().map(|shard| (shard.shard, known(&shard.replicas)));
        let holders = shards.collect();
        Self { connector, unused, holders, ready: BTreeMap::new(), last: None, progress: Progress::start() }
    }

    /// Returns a node with a new snapshot of the shard. Prefers a node that has already written
    /// snapshots, then one whose address was given, then the node with the most shards.
    async fn of_shard(&mut self, shard: u64) -> Result<u64, CliError> {
        loop {
            let holders = self.holders.get(&shard).cloned().unwrap_or_default();
            let has =
                |node: &&u64| self.ready.get(*node).is_some_and(|source| source.list.contains_key(&shard));
            if let Some(node) = holders.iter().find(has) {
                return Ok(*node);
            }
            let holds = |node: &u64| self.holders.values().filter(|holders| holders.contains(node)).count();
            let is_given =
                |node: &u64| matches!(self.unused.get(node), Some(Ok(contact)) if contact.is_given);
            let Some(node) = holders.iter().copied().max_by_key(|node| (is_given(node), holds(node))) else {
                return Err(self.no_source_error(shard));
            };
            match self.prepare(node).await {
                Ok(()) if self.ready[&node].list.contains_key(&shard) => {}
                // The node no longer has a replica of the shard, so another node is tried.
                Ok(()) => _ = self.holders.entry(shard).or_default().remove(&node),
                Err(error) => self.exclude(node, error),
            }
        }
    }

    fn no_source_error(&mut self, shard: u64) -> CliError {
        let Some(error) = self.last.take() else {
            let text =
                format!("no node reports a replica of shard {shard}; see `quorate status`, then retry");
            return CliError::new(UNAVAILABLE, text);
        };
        let error = CliError::from(error);
        CliError { text: format!("cannot copy shard {shard}: {}; nothing was saved", error.text), ..error }
    }

    /// Makes a node write new snapshots of all its shards, and keeps the connection to copy them.
    async fn prepare(&mut self, node: u64) -> Result<(), Error> {
        self.progress.wait(format!("node {node} is writing its snapshots"));
        let mut contact = match self.ready.remove(&node) {
            Some(source) => source.contact,
            None => self.unused.remove(&node).expect("a holder is ready or unused")?,
        };
        contact.node.set_reply_timeout(SNAPSHOT_TIMEOUT);
        tokio::select! {
            done = contact.node.snapshot() => done?,
            error = until_silent(&self.connector, &contact.address) => return Err(error),
        }
        contact.node.set_reply_timeout(PIECE_TIMEOUT);
        let mut source = Source { contact, list: BTreeMap::new() };
        source.refresh_list().await?;
        self.ready.insert(node, source);
        Ok(())
    }

    /// Copies a snapshot of the shard. Returns its description and the node that provided it.
    pub(super) async fn copy(
        &mut self,
        shard: ShardId,
        target: &mut BackupFile,
        writer: &mut Writer,
    ) -> Result<(Part, u64), CliError> {
        let before = writer.clone();
        let mut tries = 0;
        loop {
            let node = self.of_shard(u64::from(shard.0)).await?;
            let source = self.ready.get_mut(&node).expect("the node has written snapshots");
            let part = part_of(&source.list[&u64::from(shard.0)])?;
            let (number, shards) = (shard.0 + 1, self.holders.len());
            self.progress.copy(format!("copying shard {number} of {shards}"), part.bytes);
            match source.copy(part, target, writer, &self.progress).await {
                Ok(true) => return Ok((part, node)),
                Ok(false) if tries < COPY_ATTEMPTS_MAX => {
                    tries += 1;
                    if let Err(error) = source.refresh_list().await {
                        self.exclude(node, error);
                    }
                }
                Ok(false) => {
                    self.exclude(node, Error::Timeout);
                    if self.holders[&u64::from(shard.0)].is_empty() {
                        return Err(replaced_error(shard));
                    }
                }
                Err(CopyError::Node(error)) => self.exclude(node, error),
                Err(CopyError::Here(error)) => return Err(error),
            }
            *writer = before.clone();
            target.truncate_to(writer)?;
        }
    }

    /// Excludes a node after an error, so that its shards are copied from other nodes.
    fn exclude(&mut self, node: u64, error: Error) {
        self.ready.remove(&node);
        self.holders.values_mut().for_each(|holders| _ = holders.remove(&node));
        self.last = Some(more_telling(self.last.take().unwrap_or(Error::Timeout), error));
    }
}

fn replaced_error(shard: ShardId) -> CliError {
    let text = format!(
        "cannot copy shard {}: the nodes replace their snapshots before a copy is complete; free some disk \
         space, shorten the histories, or save when there are fewer writes; nothing was saved",
        shard.0
    );
    CliError::new(UNAVAILABLE, text)
}

/// Returns when the node no longer replies. Writing snapshots may take long, so the missing reply
/// to SNAPSHOT is no sign of a failure. But a working node still answers STATUS.
async fn until_silent(connector: &Connector, address: &str) -> Error {
    loop {
        tokio::time::sleep(NODE_TIMEOUT / 2).await;
        let answer = async { connector.connect_node(address, NODE_TIMEOUT).await?.status().await };
        if let Err(error) = answer.await {
            return error;
        }
    }
}

impl Source {
    async fn refresh_list(&mut self) -> Result<(), Error> {
        let list = self.contact.node.snapshots().await?;
        self.list = list.into_iter().map(|info| (info.shard, info)).collect();
        Ok(())
    }

    /// Waits for a node that is busy, for example with other readers of snapshots.
    async fn read_piece(&mut self, part: Part, offset: u64) -> Result<Option<Bytes>, Error> {
        let (pause, mut waited) = (NODE_TIMEOUT / 20, Duration::ZERO);
        loop {
            match self.contact.node.read_snapshot(u64::from(part.shard.0), part.index, offset).await {
                Err(Error::Refused(failure)) if failure.code == Code::Busy && waited < PIECE_TIMEOUT => {
                    tokio::time::sleep(pause).await;
                    waited += pause;
                }
                piece => return piece,
            }
        }
    }

    /// Copies a snapshot. Returns false if the node no longer has it.
    async fn copy(
        &mut self,
        part: Part,
        target: &mut BackupFile,
        writer: &mut Writer,
        progress: &Progress,
    ) -> Result<bool, CopyError> {
        target.write(&part.to_wire(), writer)?;
        let mut checker = Checker::new(part.shard, part.index);
        let mut offset = 0;
        loop {
            let Some(bytes) = self.read_piece(part, offset).await? else { return Ok(false) };
            if bytes.is_empty() {
                break;
            }
            offset += bytes.len() as u64;
            let sound = checker.feed(bytes.clone());
            sound.map_err(|why| Error::Unreachable(format!("its snapshot is damaged: {}", why.0)))?;
            target.write(&bytes, writer)?;
            progress.advance(bytes.len());
        }
        if offset != part.bytes || !checker.is_whole() {
            return Err(Error::Unreachable("its snapshot is incomplete".to_owned()).into());
        }
        Ok(true)
    }
}

/// The reason why a copy failed. After an error of the node, another node may succeed. After an
/// error on this machine, no other node can help.
enum CopyError {
    Node(Error),
    Here(CliError),
}

impl From<Error> for CopyError {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}

impl From<CliError> for CopyError {
    fn from(error: CliError) -> Self {
        Self::Here(error)
    }
}

fn part_of(info: &SnapshotInfo) -> Result<Part, CliError> {
    let shard = u16::try_from(info.shard)
        .map_err(|_| CliError::internal("the node reported an invalid shard number"))?;
    let SnapshotInfo { index, term, time, bytes, .. } = *info;
    Ok(Part { shard: ShardId(shard), index, term, time, bytes })
}
