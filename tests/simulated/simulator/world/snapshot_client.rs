//! A simulated backup client: asks nodes to take snapshots, and checks that the snapshots are on
//! the disk.
//!
//! From time to time, the client sends SNAPSHOT to a node on a new connection, and then reads a
//! piece of a snapshot. When the node answers OK, its disk must hold a synced snapshot of every
//! shard, and the manifest, which lists the node's files, must name this snapshot. The snapshot
//! must include all entries that any running node had applied when the request was sent. Shards
//! whose replica on this node was replaced since the request are excluded.
//!
//! So the snapshots include every command that was acknowledged before the request, because a
//! command is acknowledged only after a node has applied it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::effect::{Input, NodeCommand, Request, RequestKind};
use quorate_engine::journal::{File, HardFile, ReplicaRecord, Standing, double_buffered_file, is_sound};
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::peer::SnapshotAt;
use quorate_protocol::reply::Reply;
use quorate_protocol::snapshot_chunks;
use quorate_protocol::wire::Wire;

use super::World;
use crate::parts::backup::BackupRequest;
use crate::parts::event::Event;

/// The name of the property that this file checks, for the report of a violation.
const PROPERTY: &str = "completed snapshots are durable";

impl World {
    /// Schedules the first request of the backup client, if the plan of this run contains this
    /// client.
    pub fn schedule_snapshot_requests(&mut self) {
        if self.plan.snapshot_requests {
            self.schedule(1_000_000, Event::RequestSnapshot);
        }
    }

    /// Asks a random node to take snapshots, and schedules the next request.
    pub fn snapshot_step(&mut self) {
        if self.load_stopped {
            return;
        }
        self.request_random_snapshot(false);
        let next = self.time + self.backup_client.rng.between(50_000..1_500_000);
        self.schedule(next, Event::RequestSnapshot);
    }

    /// Sends SNAPSHOT to a random node, if that node runs. `for_backup` is true if a backup will
    /// copy the new snapshots.
    pub fn request_random_snapshot(&mut self, for_backup: bool) {
        let at = self.backup_client.rng.index(self.nodes.len());
        if let Some(required) = self.required(at) {
            self.send_node_request(at, NodeCommand::Snapshot, BackupRequest::Snapshot(required, for_backup));
        }
    }

    fn send_node_request(&mut self, at: usize, ask: NodeCommand, pending: BackupRequest) {
        let conn = self.backup_client.next;
        self.backup_client.next += 1;
        self.backup_client.pending.insert((at, self.nodes[at].life, conn), pending);
        let request = Request { id: 1, kind: RequestKind::Node(ask), client: None, after: None };
        self.post(at, Input::Connected { conn, ordered: true, user: None });
        self.post(at, Input::Requests { conn, requests: vec![request] });
    }

    /// Returns, for each shard, the last log entry that any running node has applied, because the
    /// next snapshot of node `at` must include it. Also returns the replica's incarnation, a number
    /// that changes when the node replaces its replica. Returns `None` if the node does not run.
    fn required(&self, at: usize) -> Option<BTreeMap<ShardId, (Index, u32)>> {
        let node = self.nodes[at].engine.as_ref().filter(|_| self.nodes[at].is_up())?;
        let rows = rows(&Bytes::copy_from_slice(self.nodes[at].disk.bytes(File::Manifest)?))?;
        let mut applied: BTreeMap<ShardId, Index> = BTreeMap::new();
        for report in
            self.nodes.iter().filter_map(|node| node.engine.as_ref()).flat_map(|engine| engine.report())
        {
            let highest = applied.entry(report.shard).or_default();
            *highest = report.applied.max(*highest);
        }
        let held = node.report().into_iter().filter_map(|report| {
            let row = rows.get(&report.shard)?;
            Some((report.shard, (applied[&report.shard], row.incarnation)))
        });
        Some(held.collect())
    }

    /// Checks a node's reply to the backup client.
    pub fn check_snapshot_reply(&mut self, at: usize, conn: u64, reply: &Reply) {
        let life = self.nodes[at].life;
        self.post(at, Input::Disconnected { conn });
        let verdict = match (self.backup_client.pending.remove(&(at, life, conn)), reply) {
            (Some(BackupRequest::Snapshot(required, for_backup)), &Reply::OK) => {
                self.backup_client.done += 1;
                self.read_random_snapshot(at);
                self.check_saved_snapshots(at, &required).map(|saved| {
                    if for_backup {
                        self.copy_snapshots(at, &saved);
                    }
                })
            }
            (Some(BackupRequest::Read), Reply::Bulk(bytes))
                if bytes.get(8).is_none_or(|&kind| kind != snapshot_chunks::HEADER) =>
            {
                Err(format!("SNAPSHOT READ at offset 0 did not return a snapshot's header: {bytes:?}"))
            }
            (Some(BackupRequest::Read), Reply::Bulk(_) | Reply::Nil) => Ok(()),
            // The node has rejected the request, so there is nothing to check.
            (Some(_), reply) if reply.never_proposed() => Ok(()),
            (pending, reply) => Err(format!("unexpected reply to {pending:?}: {reply:?}")),
        };
        if let Err(text) = verdict
            && !self.checks.may_be_damaged(at)
        {
            self.fail(PROPERTY, format!("node {}: {text}", at + 1));
        }
    }

    /// Returns the snapshots that are durable on the node's disk. Returns an error if one is
    /// missing, or does not include the last log entry in `required`.
    fn check_saved_snapshots(
        &self,
        at: usize,
        required: &BTreeMap<ShardId, (Index, u32)>,
    ) -> Result<Vec<(ShardId, Index)>, String> {
        let mut saved = Vec::new();
        let disk = &self.nodes[at].disk;
        let hard =
            disk.medium(File::Manifest).and_then(|bytes| rows(&bytes)).ok_or("the manifest is missing")?;
        for (&shard, &(index, incarnation)) in required {
            let Some(row) = hard.get(&shard).filter(|row| row.standing == Standing::Whole) else { continue };
            if row.incarnation != incarnation {
                continue;
            }
            let named = row.snapshot.0;
            if named < index {
                return Err(format!(
                    "shard {}: the snapshot ends at entry {named} instead of {index}",
                    shard.0
                ));
            }
            let file = disk.medium(File::Snapshot(shard, named));
            if !file.is_some_and(|file| is_sound(&file, shard, named)) {
                return Err(format!("shard {}: the snapshot at entry {named} is not synced", shard.0));
            }
            saved.push((shard, named));
        }
        Ok(saved)
    }

    /// Requests the first piece of a random snapshot of node `at`, to check the reply to SNAPSHOT
    /// READ.
    fn read_random_snapshot(&mut self, at: usize) {
        let reports = self.nodes[at].engine.as_ref().map(|engine| engine.report()).unwrap_or_default();
        if reports.is_empty() {
            return;
        }
        let report = reports[self.backup_client.rng.index(reports.len())];
        let place = SnapshotAt { shard: report.shard, index: report.snapshot, of_messages: false, offset: 0 };
        self.send_node_request(at, NodeCommand::SnapshotRead(place), BackupRequest::Read);
    }
}

/// Reads the records of a node's replicas, which name for example their latest snapshots. `hard` is
/// the content of the node's manifest, the file that contains these records.
fn rows(hard: &Bytes) -> Option<BTreeMap<ShardId, ReplicaRecord>> {
    let copy = double_buffered_file::copies(hard).into_iter().next()?;
    Some(HardFile::from_wire(copy.contents).ok()?.records.into_iter().collect())
}
