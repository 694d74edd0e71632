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
//! - A message is delivered at most once. A node that cannot be reached misses it.
//! - The backlog is executed in order, within a `TurnBudget`.
//! - A command waits while the begun ones hold `LIVE_WINDOW_BYTES`. So a backlog is short on every
//!   node that replies. One that was silent drops requests beyond `LIVE_BACKLOG_BYTES_MAX`.

mod subscriptions;
mod unanswered;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem::take;

use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{LIVE_BACKLOG_BYTES_MAX, LIVE_WINDOW_BYTES};
use quorate_protocol::live_messages::{ChannelNames, LiveCommand, LiveRequest};
use quorate_protocol::reply::Reply;

use crate::router::{LiveTask, Router};
use crate::turn_budget::TurnBudget;
use subscriptions::{Execution, Subscriptions, empty_replies};
use unanswered::{BACKLOG_REPORT, Caller, ReplyForm, Unanswered};

/// The approximate memory of the records of a request, without its content.
const RECORD_BYTES: usize = 512;

/// For each other node, the requests that must be sent to it, with their numbers.
type Requests = BTreeMap<NodeId, Vec<(u64, LiveRequest)>>;
/// For each other node, the replies that must be sent to it, with the numbers of its requests.
type Replies = BTreeMap<NodeId, Vec<(u64, Vec<Reply>)>>;

/// A command of a client.
enum Command {
    Change(Change),
    Request(LiveRequest, ReplyForm),
}

/// A command that concerns only this node.
enum Change {
    Subscribe(ChannelNames),
    Unsubscribe(ChannelNames),
}

impl Command {
    fn of(task: LiveTask) -> Self {
        let command = match task {
            LiveTask::Command(command) => command,
            LiveTask::Committed(replies, messages) => {
                let (positions, messages) = messages.into_iter().unzip();
                return Self::Request(
                    LiveRequest::Publish(messages),
                    ReplyForm::Transaction(replies, positions),
                );
            }
        };
        match command {
            LiveCommand::Subscribe(channels) => Self::Change(Change::Subscribe(channels)),
            LiveCommand::Unsubscribe(channels) => Self::Change(Change::Unsubscribe(channels)),
            LiveCommand::Publish(message) => {
                Self::Request(LiveRequest::Publish([message].into()), ReplyForm::Number)
            }
            LiveCommand::NumSub(channels) => {
                let names = channels.names.clone();
                Self::Request(LiveRequest::Subscribers(channels), ReplyForm::Pairs(names))
            }
            LiveCommand::Channels(filter) => Self::Request(LiveRequest::Channels(filter), ReplyForm::List),
            LiveCommand::NumPat => Self::Request(LiveRequest::Patterns, ReplyForm::Length),
        }
    }

    fn bytes(&self) -> usize {
        let content_bytes = match self {
            Self::Change(Change::Subscribe(channels) | Change::Unsubscribe(channels)) => channels.weight(),
            Self::Request(request, _) => request.weight(),
        };
        RECORD_BYTES + content_bytes
    }
}

enum Job {
    Change(Caller, Change),
    /// Ends the subscriptions of a closed connection.
    Disconnect(u64),
    Request(Origin, Execution),
}

/// Who waits for the replies to a request.
enum Origin {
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

    waiting: VecDeque<(Caller, Command)>,
    waiting_bytes: usize,
    /// When `waiting_bytes` exceeds this, the commands of closed connections are dropped.
    cleanup_bytes: usize,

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
    pub(crate) fn new(budget: TurnBudget) -> Self {
        Self {
            budget,
            subscriptions: Subscriptions::default(),
            unanswered: Unanswered::default(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            cleanup_bytes: LIVE_BACKLOG_BYTES_MAX,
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
    pub(crate) fn run(&mut self, now: u64, router: &mut Router) -> bool {
        for (conn, request, task) in router.take_live_tasks() {
            let command = Command::of(task);
            let caller = Caller { conn, request, bytes: command.bytes() };
            self.waiting_bytes += caller.bytes;
            self.waiting.push_back((caller, command));
        }
        while self.begun_bytes() < LIVE_WINDOW_BYTES
            && let Some((caller, command)) = self.waiting.pop_front()
        {
            self.waiting_bytes -= caller.bytes;
            self.begin(now, caller, command, router);
        }
        self.limit_waiting(router);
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

    /// The pipeline of an open connection limits its commands. Nothing else limits what clients
    /// leave behind when they close their connections.
    fn limit_waiting(&mut self, router: &Router) {
        if self.waiting_bytes > self.cleanup_bytes {
            self.waiting.retain(|(caller, _)| router.is_connected(caller.conn));
            self.waiting_bytes = self.waiting.iter().map(|(caller, _)| caller.bytes).sum();
            self.cleanup_bytes = LIVE_BACKLOG_BYTES_MAX.max(2 * self.waiting_bytes);
        } else if self.waiting.is_empty() {
            self.cleanup_bytes = LIVE_BACKLOG_BYTES_MAX;
        }
    }

    fn begin(&mut self, now: u64, caller: Caller, command: Command, router: &Router) {
        let job = match command {
            Command::Change(change) => {
                self.change_bytes += caller.bytes;
                Job::Change(caller, change)
            }
            Command::Request(request, form) => {
                let number = self.unanswered.insert(now, caller, form, router);
                for node in router.linked_nodes() {
                    self.requests.entry(node).or_default().push((number, request.clone()));
                }
                Job::Request(Origin::Own { number }, Execution::new(request))
            }
        };
        self.backlog.push_back(job);
    }

    /// Executes a job, or a part of it. Then the rest returns to the backlog.
    fn execute(&mut self, job: Job, router: &mut Router) {
        let Self { subscriptions, budget, .. } = self;
        match job {
            Job::Change(Caller { conn, request, bytes }, change) => {
                self.change_bytes -= bytes;
                let reply = match change {
                    _ if !router.is_connected(conn) => return,
                    Change::Subscribe(channels) => subscriptions.subscribe(conn, channels, budget),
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
    pub(crate) fn disconnected(&mut self, conn: u64) {
        if self.subscriptions.has_connection(conn) {
            self.backlog.push_back(Job::Disconnect(conn));
        }
    }

    /// Adds the requests of another node to the backlog.
    pub(crate) fn requested(&mut self, node: NodeId, requests: Vec<(u64, LiveRequest)>) {
        for (number, request) in requests {
            let held_bytes = self.peer_bytes.entry(node).or_default();
            if *held_bytes >= LIVE_BACKLOG_BYTES_MAX {
                self.replies.entry(node).or_default().push((number, empty_replies(&request)));
                continue;
            }
            let bytes = RECORD_BYTES + request.weight();
            *held_bytes += bytes;
            let origin = Origin::Peer { node, number: Some(number), bytes };
            self.backlog.push_back(Job::Request(origin, Execution::new(request)));
        }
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
    pub(crate) fn take_outgoing(&mut self) -> (Requests, Replies) {
        (take(&mut self.requests), take(&mut self.replies))
    }
}
