//! Live messages (SUBSCRIBE, PUBLISH, PUBSUB): decides when the commands of this node's clients and
//! the requests of other nodes are executed.
//!
//! No node knows the subscriptions of another one. So PUBLISH sends its message to all nodes, and
//! each delivers it to its own clients and replies with their number.
//!
//! ```text
//!  command ──▶ waiting ──┬──▶ backlog ──▶ Subscriptions ──▶ Unanswered ──▶ reply
//!                        └──▶ backlogs of the other nodes ──────┘
//! ```
//!
//! Invariants:
//! - A client gets the reply to SUBSCRIBE before the first message, and no message after the reply
//!   to UNSUBSCRIBE. For this, replies and messages take the same way, through the router.
//! - A message is delivered at most once. A node that cannot be reached misses it, and closes its
//!   subscribers (`gaps.rs`).
//! - The backlog is executed in order, within a `TurnBudget`.
//! - A request waits while the unanswered ones fill the window. So a backlog is short on every node
//!   that replies. One that was silent drops requests beyond `LIVE_BACKLOG_BYTES_MAX`.
//! - SUBSCRIBE and UNSUBSCRIBE have a window of their own, so they wait for no other node.

mod command;
mod gaps;
mod subscriptions;
mod unanswered;
mod waiting;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem::take;

use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{LIVE_BACKLOG_BYTES_MAX, LIVE_WINDOW_BYTES};
use quorate_protocol::live_messages::{LiveMessage, LiveRequest};
use quorate_protocol::reply::Reply;

use crate::deliberate_bugs::ActiveBug;
use crate::effect::{Effect, Effects, Level};
use crate::log_event::LogEvent;
use crate::router::Router;
use crate::turn_budget::{TURN_WORK, TurnBudget};
use command::{Change, Command, OVERHEAD_BYTES, compact_request};
pub(crate) use gaps::Gaps;
use subscriptions::{Execution, Subscriptions, empty_replies};
use unanswered::{BACKLOG_REPORT, Caller, ReplyForm, Unanswered};
use waiting::Waiting;

/// For each other node, the requests that must be sent to it, with their numbers.
type Requests = BTreeMap<NodeId, Vec<(u64, LiveRequest)>>;
/// For each other node, the replies that must be sent to it, with the numbers of its requests.
type Replies = BTreeMap<NodeId, Vec<(u64, Vec<Reply>)>>;

enum Job {
    Change(Caller, Change),
    /// Ends the subscriptions of a closed connection.
    Disconnect(u64),
    Request(Origin, Execution),
}

/// Who waits for the replies to a request.
enum Origin {
    /// The events of this node as a Sentinel need no reply.
    Events,
    Own {
        number: u64,
    },
    /// The number is `None` if the link has ended. The node may have restarted and use it again.
    Peer {
        node: NodeId,
        number: Option<u64>,
        bytes: usize,
    },
}

/// The live messages of one node.
pub(crate) struct LiveMessages {
    budget: TurnBudget,
    subscriptions: Subscriptions,
    unanswered: Unanswered,

    window_bytes: usize,
    waiting_changes: Waiting<Change>,
    waiting_requests: Waiting<(LiveRequest, ReplyForm)>,

    backlog: VecDeque<Job>,
    /// The memory of the `Job::Change` items in the backlog.
    change_bytes: usize,
    /// The memory of each other node's requests in the backlog. No value is 0.
    peer_bytes: BTreeMap<NodeId, usize>,
    /// True if the last turn has left a backlog.
    is_behind: bool,

    requests: Requests,
    replies: Replies,
}

impl LiveMessages {
    /// `turn_work` is the budget of a turn. The window is in proportion to it.
    pub(crate) fn new(turn_work: usize, is_sentinel: bool, bug: ActiveBug) -> Self {
        Self {
            budget: TurnBudget::new(turn_work),
            subscriptions: Subscriptions::new(is_sentinel, bug),
            unanswered: Unanswered::default(),
            window_bytes: LIVE_WINDOW_BYTES / TURN_WORK * turn_work.max(1),
            waiting_changes: Waiting::new(0),
            waiting_requests: Waiting::new(LIVE_BACKLOG_BYTES_MAX),
            backlog: VecDeque::new(),
            change_bytes: 0,
            peer_bytes: BTreeMap::new(),
            is_behind: false,
            requests: Requests::new(),
            replies: Replies::new(),
        }
    }

    pub(crate) fn begin_turn(&mut self) {
        self.budget.begin_turn();
    }

    pub(crate) fn has_deferred_work(&self) -> bool {
        self.is_behind
    }

    /// Takes the commands that the router has released, and executes what fits into this turn.
    /// Returns true if a command is complete, because later requests may then begin.
    pub(crate) fn run(&mut self, now: u64, router: &mut Router, fx: &mut Effects) -> bool {
        for (conn, request, task) in router.take_live_tasks() {
            let command = Command::of(task);
            self.accept(now, Caller { conn, request, bytes: command.bytes() }, command, router, fx);
        }
        while self.change_bytes < self.window_bytes
            && let Some((caller, change)) = self.waiting_changes.pop()
        {
            self.begin_change(caller, change);
        }
        while self.unanswered.bytes() < self.window_bytes
            && let Some((caller, (request, form))) = self.waiting_requests.pop()
        {
            self.begin_request(now, caller, request, form, router);
        }
        let begun_bytes = self.begun_bytes();
        while self.budget.has_room()
            && let Some(job) = self.backlog.pop_front()
        {
            self.execute(job, router);
        }
        self.is_behind = !self.backlog.is_empty();
        self.begun_bytes() < begun_bytes
    }

    fn begun_bytes(&self) -> usize {
        self.unanswered.bytes() + self.change_bytes
    }

    /// Begins a command, or lets it wait for room in its window.
    fn accept(&mut self, now: u64, caller: Caller, command: Command, router: &Router, fx: &mut Effects) {
        let takes_change = self.waiting_changes.is_empty() && self.change_bytes < self.window_bytes;
        let takes_request = self.waiting_requests.is_empty() && self.unanswered.bytes() < self.window_bytes;
        match command {
            Command::Change(change) if takes_change => return self.begin_change(caller, change),
            Command::Change(change) => self.waiting_changes.push(caller, change),
            Command::Request(request, form) if takes_request => {
                return self.begin_request(now, caller, request, form, router);
            }
            Command::Request(request, form) => self.waiting_requests.push(caller, (request, form)),
        }
        if !router.is_connected(caller.conn) {
            self.close_waiting(caller.conn, fx);
        }
    }

    fn close_waiting(&mut self, conn: u64, fx: &mut Effects) {
        self.waiting_changes.close(conn);
        if self.waiting_requests.close(conn) {
            fx.push(Effect::LogEvent(Level::Warn, LogEvent::LiveMessagesOfClientDropped(conn)));
        }
    }

    fn begin_change(&mut self, caller: Caller, change: Change) {
        self.change_bytes += caller.bytes;
        self.backlog.push_back(Job::Change(caller, change));
    }

    fn begin_request(
        &mut self,
        now: u64,
        caller: Caller,
        request: LiveRequest,
        form: ReplyForm,
        router: &Router,
    ) {
        let number = self.unanswered.insert(now, caller, form, router);
        for node in router.linked_nodes() {
            self.requests.entry(node).or_default().push((number, request.clone()));
        }
        self.backlog.push_back(Job::Request(Origin::Own { number }, Execution::new(request)));
    }

    /// Executes a job, or a part of it. Then the rest returns to the backlog.
    fn execute(&mut self, job: Job, router: &mut Router) {
        let Self { subscriptions, budget, .. } = self;
        match job {
            Job::Change(Caller { conn, request, bytes }, change) => {
                self.change_bytes -= bytes;
                let reply = match change {
                    _ if !router.is_connected(conn) => return,
                    Change::Subscribe(channels, scope) => {
                        subscriptions.subscribe(conn, channels, scope, budget)
                    }
                    Change::Unsubscribe(channels) => subscriptions.unsubscribe(conn, channels, budget),
                };
                router.complete(conn, request, reply);
            }
            Job::Disconnect(conn) => subscriptions.remove_connection(conn, budget),
            Job::Request(origin, mut execution) => {
                match subscriptions.execute(&mut execution, router, budget) {
                    Some(replies) => self.reply(origin, replies, router),
                    None => self.backlog.push_front(Job::Request(origin, execution)),
                }
            }
        }
    }

    fn reply(&mut self, origin: Origin, replies: Vec<Reply>, router: &mut Router) {
        match origin {
            Origin::Events => {}
            Origin::Own { number } => self.unanswered.own_node_replied(number, replies, router),
            Origin::Peer { node, number, bytes } => {
                let left_bytes =
                    self.peer_bytes.get_mut(&node).expect("each request in the backlog is counted");
                *left_bytes -= bytes;
                if *left_bytes == 0 {
                    self.peer_bytes.remove(&node);
                }
                if let Some(number) = number {
                    self.replies.entry(node).or_default().push((number, replies));
                }
            }
        }
    }

    /// Ends all subscriptions of a connection at once, because no message may follow the reply to
    /// RESET.
    pub(crate) fn reset(&mut self, conn: u64) {
        self.subscriptions.remove_connection(conn, &mut self.budget);
    }

    /// Ends all subscriptions of a closed connection, before later commands take effect.
    pub(crate) fn disconnected(&mut self, conn: u64, fx: &mut Effects) {
        self.close_waiting(conn, fx);
        if self.subscriptions.has_connection(conn) {
            self.backlog.push_back(Job::Disconnect(conn));
        }
    }

    /// Delivers the events of a Sentinel to the subscribers of this node.
    pub(crate) fn publish_events(&mut self, events: Vec<LiveMessage>) {
        if !events.is_empty() {
            self.backlog.push_back(Job::Request(Origin::Events, Execution::of_events(events)));
        }
    }

    /// Returns the nodes that may lack a message of this node's clients, since the last call.
    /// From now on, the nodes in `expected` should get each message.
    pub(crate) fn take_unconfirmed(&mut self, expected: &[NodeId]) -> BTreeSet<NodeId> {
        self.unanswered.take_unconfirmed(expected)
    }

    /// Called when this node may have missed a message.
    pub(crate) fn close_subscribers(&self, fx: &mut Effects) {
        let conns = self.subscriptions.receivers();
        if !conns.is_empty() {
            fx.push(Effect::LogEvent(Level::Warn, LogEvent::SubscribersClosed(conns.len())));
            fx.push(Effect::MessagesMissed(conns));
        }
    }

    /// Adds the requests of another node to the backlog. Returns true if it has dropped one.
    pub(crate) fn requested(
        &mut self,
        node: NodeId,
        requests: Vec<(u64, LiveRequest)>,
        fx: &mut Effects,
    ) -> bool {
        let mut has_dropped = false;
        for (number, request) in requests {
            let held_bytes = self.peer_bytes.entry(node).or_default();
            if *held_bytes >= LIVE_BACKLOG_BYTES_MAX {
                self.replies.entry(node).or_default().push((number, empty_replies(&request)));
                fx.push(Effect::LogEvent(Level::Warn, LogEvent::LiveMessageOfNodeDropped(node)));
                has_dropped = true;
                continue;
            }
            let bytes = OVERHEAD_BYTES + request.weight();
            *held_bytes += bytes;
            let origin = Origin::Peer { node, number: Some(number), bytes };
            self.backlog.push_back(Job::Request(origin, Execution::new(compact_request(request))));
        }
        has_dropped
    }

    /// Processes the replies of another node to the requests of this node.
    pub(crate) fn replied(
        &mut self,
        now: u64,
        peer: NodeId,
        replies: Vec<(u64, Vec<Reply>)>,
        router: &mut Router,
    ) {
        self.unanswered.peer_replied(now, peer, replies, router);
    }

    /// Notes the regular report of a node, which shows that it runs.
    pub(crate) fn note_report(&mut self, now: u64, peer: NodeId) {
        self.unanswered.note_report(now, peer);
    }

    /// Stops waiting for the replies of a node, because the link to it has failed.
    pub(crate) fn link_down(&mut self, peer: NodeId, router: &mut Router) {
        self.requests.remove(&peer);
        self.unanswered.link_down(peer, router);
    }

    /// Called when the link from a node has ended. Its messages are still delivered.
    pub(crate) fn forget_link_from(&mut self, peer: NodeId) {
        self.replies.remove(&peer);
        for job in &mut self.backlog {
            if let Job::Request(Origin::Peer { node, number, .. }, _) = job
                && *node == peer
            {
                *number = None;
            }
        }
    }

    pub(crate) fn tick(&mut self, now: u64, router: &mut Router) {
        self.unanswered.tick(now, router);
        for node in self.peer_bytes.keys().filter(|_| self.is_behind) {
            self.replies.entry(*node).or_default().push((BACKLOG_REPORT, Vec::new()));
        }
    }

    /// Returns the requests and replies that must be sent to other nodes, and removes them here.
    pub(crate) fn take_outgoing(&mut self) -> Option<(Requests, Replies)> {
        let is_empty = self.requests.is_empty() && self.replies.is_empty();
        (!is_empty).then(|| (take(&mut self.requests), take(&mut self.replies)))
    }
}
