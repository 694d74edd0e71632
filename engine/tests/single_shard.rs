//! The state of one shard, to which a test applies commands without a log or a cluster.

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::journal::Meta;
use quorate_engine::state::State;
use quorate_engine::state::outcome::{Ctx, Outcome, Outcomes, Requester};
use quorate_engine::state::work_budget::WorkBudget;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, LogPos, NodeId, SessionId, ShardId};
use quorate_protocol::peer::{OpenSession, Work};
use quorate_protocol::reply::Reply;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::simulated_cluster::op;

/// The commands of an entry begin here. So their IDs do not depend on the dead letters that the
/// deadlines of this entry have made.
const FIRST_OFFSET: u32 = 1000;

pub(crate) struct SingleShard {
    pub(crate) state: State,
    pub(crate) ctx: Ctx,
    session: SessionId,
}

impl SingleShard {
    pub(crate) fn new(bug: Option<Bug>) -> Self {
        let (node, identity, boot, level) = (NodeId(1), Identity(1), Boot(1), FeatureLevel::NEWEST);
        let founders = vec![(node, String::new())];
        let meta = Meta { cluster: ClusterId(1), node, identity, boot, shards: 1, founders };
        let mut state = State::new(ShardId::FIRST, &meta);
        state.set_bug(ActiveBug(bug));
        state.begin_entry(level);
        let ctx = Ctx { at: LogPos::default(), time: 1000, level };
        let mut shard = Self { state, ctx, session: SessionId(0) };
        shard.next_entry(0);
        let open = OpenSession { node, identity, boot, level, client_address: String::new() };
        shard.session = SessionId(number(&shard.apply(0, 0, Work::OpenSession(open))));
        shard
    }

    /// Begins an entry `ms` later, and ends the deadlines of queues. The node's session never ends.
    pub(crate) fn next_entry(&mut self, ms: u64) {
        self.ctx.at = LogPos { index: self.ctx.at.index + 1, offset: 0 };
        self.ctx.time += ms;
        self.state.queues.expire(&self.ctx, 0, |_| true, &mut WorkBudget::endless(), &mut Outcomes::new());
    }

    pub(crate) fn conn(&self, number: u64) -> ConnId {
        ConnId::new(NodeId(1), self.session, Boot(1), number)
    }

    /// Applies a request as the command `position` of the present entry. Returns nil if it waits.
    pub(crate) fn apply(&mut self, conn: u64, position: u32, work: Work) -> Reply {
        if work.is_read() {
            return self.state.read(self.ctx.time, &work);
        }
        let ctx = Ctx { at: LogPos { offset: FIRST_OFFSET + position, ..self.ctx.at }, ..self.ctx };
        // A lease names its request, and the commands of a transaction are one request.
        let requester = Requester { conn: self.conn(conn), request: self.ctx.at.serial(), client: None };
        let mut outcomes = Outcomes::new();
        self.state.apply(&ctx, &requester, work, &mut outcomes);
        let own = outcomes.into_iter().find_map(|outcome| match outcome {
            Outcome::Reply { to, reply } if to == requester => Some(reply),
            _ => None,
        });
        own.unwrap_or(Reply::Nil)
    }

    /// Applies a command as an entry of its own.
    pub(crate) fn send(&mut self, conn: u64, line: &str) -> Reply {
        self.next_entry(0);
        self.apply(conn, 0, Work::Op(op(line)))
    }

    pub(crate) fn read(&self, line: &str) -> Reply {
        self.state.read(self.ctx.time, &Work::Op(op(line)))
    }
}

/// The field of a map, or nil.
pub(crate) fn field<'a>(reply: &'a Reply, name: &str) -> &'a Reply {
    let Reply::Map(fields) = reply else { return &Reply::Nil };
    let name = Reply::text(name.to_owned());
    fields.iter().find(|(other, _)| *other == name).map_or(&Reply::Nil, |(_, value)| value)
}

/// 0 for any other reply than a number.
pub(crate) fn number(reply: &Reply) -> u64 {
    if let Reply::Int(number) = reply { number.cast_unsigned() } else { 0 }
}

/// Equal seeds give equal choices.
pub(crate) struct Choices {
    seed: u64,
    count: u64,
}

impl Choices {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, count: 0 }
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.count += 1;
        xxh3_64_with_seed(&self.count.to_le_bytes(), self.seed) % limit
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[usize::try_from(self.below(items.len() as u64)).expect("it is an index")]
    }
}
