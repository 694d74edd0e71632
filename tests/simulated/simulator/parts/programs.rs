//! Simulated programs: clients that are written as `async` functions, and check their own replies.
//!
//! A program only changes its `Host`. `world/programs.rs` polls it, and connects it to the nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_harness::rng::Rng;
use quorate_protocol::database::Database;
use quorate_protocol::id::ClientSeq;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Delivery, JobDelivery};
use quorate_protocol::reply::{Code, Reply};

use crate::workload::redrives;

/// The connections of programs have numbers from this one on, below those of observers.
pub const FIRST_PROGRAM_CONN: u64 = 1 << 32;

/// `Host::ask_until_reply` gives up after this time.
const REPEATED_US: u64 = 10_000_000;
const REFUSALS_MAX: usize = 8;

/// Why a program ends early.
pub enum Stop {
    /// A fault of the cluster has left the outcome unknown.
    Fault,
    Violation(String),
}

/// How often a program has run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Attempts {
    pub complete: u64,
    /// These have ended with `Stop::Fault`.
    pub interrupted: u64,
}

pub type Program = Pin<Box<dyn Future<Output = Result<(), Stop>>>>;

/// The index of a node, and its `Node::life`.
pub type NodeLife = (usize, u64);

/// What the programs share with the simulation.
pub struct HostState {
    pub rng: Rng,
    pub time_us: u64,
    /// The running nodes with the newest feature level.
    pub nodes: Vec<NodeLife>,
    pub have_all_risen: bool,
    /// The inputs that the nodes have not got yet.
    pub inputs: Vec<(NodeLife, Input)>,
    pub open: BTreeMap<u64, NodeLife>,
    /// By the numbers of the connection and the request.
    pub replies: BTreeMap<(u64, u64), Reply>,
    /// The messages of subscriptions, by the number of the connection.
    pub deliveries: BTreeMap<u64, Vec<Delivery>>,
    /// The removed jobs of which each connection was told.
    pub removals: BTreeMap<u64, Vec<JobDelivery>>,
    /// How many live messages each connection has got.
    pub live_messages: BTreeMap<u64, usize>,
    next_conn: u64,
}

#[derive(Clone)]
pub struct Host(pub Rc<RefCell<HostState>>);

impl Host {
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        let (nodes, inputs, open, replies, deliveries, removals) = Default::default();
        Self(Rc::new(RefCell::new(HostState {
            rng,
            time_us: 0,
            nodes,
            have_all_risen: false,
            inputs,
            open,
            replies,
            deliveries,
            removals,
            live_messages: BTreeMap::new(),
            next_conn: FIRST_PROGRAM_CONN,
        })))
    }

    #[must_use]
    pub fn random_below(&self, end: u64) -> u64 {
        self.0.borrow_mut().rng.below(end)
    }

    pub(crate) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        self.0.borrow_mut().rng.pick(choices)
    }

    /// During an upgrade, the leader of a shard may learn of the rise later than a client's node.
    #[must_use]
    pub fn have_all_risen(&self) -> bool {
        self.0.borrow().have_all_risen
    }

    #[must_use]
    pub fn time_us(&self) -> u64 {
        self.0.borrow().time_us
    }

    pub async fn sleep(&self, time_us: u64) {
        let end_us = self.time_us() + time_us;
        poll_fn(|_| if self.time_us() >= end_us { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Sends a command through random nodes until one replies. So it may take effect several times.
    pub(crate) async fn ask_until_reply(&self, line: &str) -> Result<Reply, Stop> {
        let end_us = self.time_us() + REPEATED_US;
        while self.time_us() < end_us {
            if let Ok(reply) = async { self.connect()?.ask(line).await }.await {
                return Ok(reply);
            }
            self.sleep(50_000).await;
        }
        Err(Stop::Fault)
    }

    /// Opens a binary connection to a random node.
    pub(crate) fn connect(&self) -> Result<Connection, Stop> {
        let state = &mut *self.0.borrow_mut();
        if state.nodes.is_empty() {
            return Err(Stop::Fault);
        }
        let (node, conn) = (state.rng.pick(&state.nodes), state.next_conn);
        state.next_conn += 1;
        state.open.insert(conn, node);
        state.inputs.push((node, Input::Connected { conn, ordered: false, user: None }));
        Ok(Connection { host: self.clone(), node, conn, last_request: 0 })
    }
}

/// Commands that are joined by `;` are a transaction. `/n` before a command is its database.
pub(crate) fn command(line: &str) -> RequestKind {
    let Some((number, line)) = line.strip_prefix('/').and_then(|line| line.split_once(' ')) else {
        return RequestKind::from(redrives::command(line));
    };
    let (mut op, database) = (redrives::command(line), number.parse::<u8>().ok().and_then(Database::new));
    let commands = if let Op::Multi(multi) = &mut op {
        &mut multi.commands.0[..]
    } else {
        std::slice::from_mut(&mut op)
    };
    for command in commands {
        command.qualify(database.expect("a database")).expect("the command is valid");
    }
    RequestKind::from(op)
}

/// It closes when it is dropped.
pub(crate) struct Connection {
    host: Host,
    node: NodeLife,
    conn: u64,
    last_request: u64,
}

impl Connection {
    /// Returns the number of the request.
    pub(crate) fn send(&mut self, kind: RequestKind, client: Option<ClientSeq>) -> u64 {
        self.last_request += 1;
        let requests = vec![Request { id: self.last_request, kind, client, after: None }];
        self.host.0.borrow_mut().inputs.push((self.node, Input::Requests { conn: self.conn, requests }));
        self.last_request
    }

    pub(crate) fn is_open(&self) -> bool {
        self.host.0.borrow().open.contains_key(&self.conn)
    }

    /// Waits until `take` finds something, or the connection is lost.
    fn receive<T, F>(&self, take: F) -> impl Future<Output = Result<T, Stop>> + use<T, F>
    where
        F: Fn(&mut HostState, u64) -> Option<T>,
    {
        let (host, conn) = (self.host.clone(), self.conn);
        poll_fn(move |_| {
            let mut state = host.0.borrow_mut();
            match take(&mut state, conn) {
                None if state.open.contains_key(&conn) => Poll::Pending,
                found => Poll::Ready(found.ok_or(Stop::Fault)),
            }
        })
    }

    pub(crate) fn reply_or_error(&self, request: u64) -> impl Future<Output = Result<Reply, Stop>> + use<> {
        self.receive(move |state, conn| state.replies.remove(&(conn, request)))
    }

    /// Waits for the next message of a subscription.
    pub(crate) fn delivery<'a>(
        &self,
        topic: &'a str,
        group: &'a str,
    ) -> impl Future<Output = Result<Delivery, Stop>> + use<'a> {
        self.receive(move |state, conn| {
            let arrived = state.deliveries.get_mut(&conn)?;
            let at = arrived.iter().position(|it| {
                it.topic == topic && it.group.as_deref().unwrap_or(b"default") == group.as_bytes()
            })?;
            Some(arrived.remove(at))
        })
    }

    pub(crate) async fn reply(&self, request: u64) -> Result<Reply, Stop> {
        self.reply_or_error(request).await.and_then(unless_error)
    }

    /// Sends a request, and repeats it for a while if it is refused without an effect.
    pub(crate) async fn request_or_error(&mut self, kind: RequestKind) -> Result<Reply, Stop> {
        for _ in 0..REFUSALS_MAX {
            let request = self.send(kind.clone(), None);
            match self.reply_or_error(request).await? {
                Reply::Error(failure)
                    if matches!(failure.code, Code::Busy | Code::TryAgain | Code::ClusterDown) =>
                {
                    self.host.sleep(20_000).await
                }
                reply => return Ok(reply),
            }
        }
        Err(Stop::Fault)
    }

    pub(crate) async fn request(&mut self, kind: RequestKind) -> Result<Reply, Stop> {
        self.request_or_error(kind).await.and_then(unless_error)
    }

    pub(crate) async fn ask(&mut self, line: &str) -> Result<Reply, Stop> {
        self.request(command(line)).await
    }
}

pub(crate) fn unless_error(reply: Reply) -> Result<Reply, Stop> {
    if reply.failure().is_some() { Err(Stop::Fault) } else { Ok(reply) }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut state = self.host.0.borrow_mut();
        state.open.remove(&self.conn);
        state.inputs.push((self.node, Input::Disconnected { conn: self.conn }));
    }
}
