//! Collects what a replica has to say to clients and to the operator, and the pages that it needs
//! from the disk, until the engine takes them.

use alloc::string::String;
use alloc::vec::Vec;
use quorate_protocol::cache::Grant;
use quorate_protocol::id::{ConnId, Index, ShardId};
use quorate_protocol::peer::{Answer, JobDelivery, Push, Response};
use quorate_protocol::tracked_push::{DeliverySeq, NumberedPush, PushInDoubt, TrackedPush};

use crate::page_load::{PageLoad, Purpose};
use crate::state::outcome::Requester;
use crate::state::queues::FileSlice;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ShardOutput {
    /// A reply to a request. The router of the node `answer.conn.node` passes it to the client.
    Answer(Answer),
    /// A message for a client that is not a reply.
    Push(ConnId, TrackedPush),
    /// A line for the log output of this node's server.
    Notice(String),
}

pub(super) struct PendingOutput {
    shard: ShardId,
    outputs: Vec<ShardOutput>,
    page_loads: Vec<PageLoad>,
    /// See `NumberedPush::unbroken_since`.
    unbroken_since: Index,
}

impl PendingOutput {
    pub(super) fn new(shard: ShardId) -> Self {
        Self { shard, outputs: Vec::new(), page_loads: Vec::new(), unbroken_since: 0 }
    }

    pub(super) fn answer(&mut self, to: &Requester, response: Response, grant: Option<Grant>) {
        self.answer_attempt(to, 0, response, grant);
    }

    /// Answers a request that was never proposed. The answer names the `attempt`, so that the node
    /// of the client ignores a late rejection of an earlier one.
    pub(super) fn reject(&mut self, to: &Requester, attempt: u32, response: Response) {
        self.answer_attempt(to, attempt, response, None);
    }

    pub(super) fn answer_attempt(
        &mut self,
        to: &Requester,
        attempt: u32,
        response: Response,
        grant: Option<Grant>,
    ) {
        let Requester { conn, request, .. } = *to;
        let answer = Answer { conn, request, shard: self.shard, attempt, response, grant };
        self.outputs.push(ShardOutput::Answer(answer));
    }

    pub(super) fn push(&mut self, to: ConnId, push: Push) {
        self.outputs.push(ShardOutput::Push(to, TrackedPush::Plain(push)));
    }

    pub(super) fn push_numbered(&mut self, to: ConnId, seq: DeliverySeq, push: Push) {
        let numbered = NumberedPush { shard: self.shard, unbroken_since: self.unbroken_since, seq, push };
        self.outputs.push(ShardOutput::Push(to, TrackedPush::Numbered(numbered)));
    }

    pub(super) fn push_in_doubt(&mut self, to: ConnId, seq: DeliverySeq, job: JobDelivery) {
        let doubt = PushInDoubt { shard: self.shard, seq, job };
        self.outputs.push(ShardOutput::Push(to, TrackedPush::InDoubt(doubt)));
    }

    /// Notes that the pushes of the entries up to `index` may not arrive, although later ones do.
    pub(super) fn break_pushes(&mut self, index: Index) {
        self.unbroken_since = index + 1;
    }

    pub(super) fn notice(&mut self, line: String) {
        self.outputs.push(ShardOutput::Notice(line));
    }

    pub(super) fn load_pages(&mut self, purpose: Purpose, slices: Vec<FileSlice>) {
        self.page_loads.push(PageLoad { shard: self.shard, slices, purpose });
    }

    pub(super) fn take_page_loads(&mut self) -> Vec<PageLoad> {
        core::mem::take(&mut self.page_loads)
    }

    pub(super) fn take(&mut self) -> Vec<ShardOutput> {
        core::mem::take(&mut self.outputs)
    }
}
