//! Compares generated strict transactions with the same commands under the rule of Redis.

use std::collections::BTreeSet;

use quorate_engine::journal::Meta;
use quorate_engine::state::State;
use quorate_engine::state::outcome::{Ctx, Outcome, Outcomes, Requester};
use quorate_engine::state::work_budget::WorkBudget;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, LogPos, NodeId, SessionId, ShardId};
use quorate_protocol::op::{Commands, Multi, Op, abort_text};
use quorate_protocol::peer::{OpenSession, Work};
use quorate_protocol::reply::{Code, Reply};

use super::generator::Generator;
use super::{input, seeds};
use crate::simulated_cluster::op;

/// Longer values only take time. This is above the length from which values are hashed in blocks.
const VALUE_BYTES_MAX: usize = 400_000;

/// Two replicas, of which only the first gets STRICT. They have the last level at which nothing
/// else makes a transaction strict.
struct Twins {
    states: [State; 2],
    ctx: Ctx,
    conn: ConnId,
}

impl Twins {
    /// Begins with clients that wait for the names of the generator.
    fn new() -> Self {
        let (node, identity, boot, level) = (NodeId(1), Identity(1), Boot(1), FeatureLevel(8));
        let meta = Meta {
            cluster: ClusterId(1),
            node,
            identity,
            boot,
            shards: 1,
            founders: vec![(node, String::new())],
        };
        let mut states = [(); 2].map(|()| State::new(ShardId::FIRST, &meta));
        states.iter_mut().for_each(|state| state.begin_entry(level));
        let ctx = Ctx { at: LogPos::default(), time: 1000, level };
        let mut twins = Self { states, ctx, conn: ConnId::new(node, SessionId(0), boot, 1) };
        let open = OpenSession { node, identity, boot, level, client_address: String::new() };
        let Reply::Int(session) = twins.apply_to_both(Work::OpenSession(open)) else { panic!("no session") };
        twins.conn.session = SessionId(session.cast_unsigned());
        for (conn, line) in
            [(1, "LOCK a"), (2, "LOCK a WAIT 60000"), (3, "FETCH b BLOCK 60000"), (4, "SUB a.dlq")]
        {
            twins.conn.conn_number = conn;
            twins.apply_to_both(Work::Op(op(line)));
        }
        twins.conn.conn_number = 1;
        twins
    }

    /// Returns the reply, and all that others get.
    fn apply(&mut self, twin: usize, work: Work) -> (Reply, Vec<Outcome>) {
        let requester = Requester { conn: self.conn, request: self.ctx.at.index, client: None };
        let (mut outcomes, mut own, mut others) = (Outcomes::new(), Reply::Nil, Vec::new());
        self.states[twin].apply(&self.ctx, &requester, work, &mut outcomes);
        for outcome in outcomes {
            match outcome {
                Outcome::Reply { to, reply } if to == requester => own = reply,
                other => others.push(other),
            }
        }
        (own, others)
    }

    fn apply_to_both(&mut self, work: Work) -> Reply {
        self.ctx.at.index += 1;
        self.apply(0, work.clone());
        self.apply(1, work).0
    }

    /// Expired keys and messages stay stored, as in a shard that has too many of them for one
    /// entry.
    fn wait(&mut self, ms: u64) {
        self.ctx.time += ms;
        for state in &mut self.states {
            state.locks.expire(&self.ctx, &mut WorkBudget::of_command(), &mut Outcomes::new());
        }
    }

    /// The digest, and the sums and indexes that it does not cover.
    fn summary(&self, twin: usize) -> (u64, u64, usize, Option<u64>) {
        let state = &self.states[twin];
        (state.digest(), state.keys.bytes(), state.keys.len_with_deadline(), state.next_deadline())
    }

    /// Returns the position of the command that has failed after all checks had passed.
    fn compare(&mut self, commands: &[Op]) -> Option<usize> {
        let exec = |commands| {
            Work::Op(Op::Multi(Multi { watched: Vec::new(), commands: Commands(commands) }.into()))
        };
        self.ctx.at.index += 1;
        let before = self.summary(0);
        let (strict, woken) = self.apply(0, exec([commands, &[Op::Strict]].concat()));
        let (mut expected, woken_by_plain) = self.apply(1, exec(commands.to_vec()));
        let mut failed = None;
        if let Reply::Array(replies) = &mut expected {
            failed = replies.iter().enumerate().find_map(|(at, reply)| Some((at, reply.failure()?.clone())));
            replies.push(Reply::OK);
        }
        if let Some((at, failure)) = &failed {
            expected =
                Reply::error(Code::ExecAbort, abort_text(*at, Some(commands[*at].name_in_errors()), failure));
        }
        assert_eq!(strict, expected);
        if strict.failure().is_some() {
            assert_eq!((self.summary(0), woken), (before, Vec::new()), "after {strict:?}");
            self.apply(0, exec(commands.to_vec()));
        } else {
            assert_eq!(woken, woken_by_plain);
        }
        assert_eq!(self.summary(0), self.summary(1));
        failed.map(|(at, _)| at)
    }
}

fn is_quick(op: &Op) -> bool {
    let is_short = matches!(op, Op::Copy(_)) || op.growth_bound_bytes().unwrap_or(0) < VALUE_BYTES_MAX as u64;
    is_short && op.weight() < VALUE_BYTES_MAX && op.keys().len() < 20
}

#[test]
fn a_refused_strict_transaction_changes_nothing_and_wakes_nobody() {
    let (mut generated, mut undone) = (BTreeSet::new(), BTreeSet::new());
    for seed in seeds() {
        println!("seed {seed}");
        let input = input(seed);
        let (mut generator, mut twins) = (Generator::new(&input), Twins::new());
        while !generator.is_finished() {
            twins.wait(*generator.pick(&[0, 0, 5]));
            let prepared = if generator.one_in(4) {
                vec![op("PUB a m"), op("FETCH a")]
            } else {
                Vec::from_iter(generator.command(|op| !op.is_read() && is_quick(op)))
            };
            prepared.into_iter().for_each(|op| generator.observe(&twins.apply_to_both(Work::Op(op))));
            generator.accepted.clear();
            let count = 1 + generator.below(4);
            let mut commands = Vec::from_iter(
                (0..count).filter_map(|_| generator.command(|op| op.may_be_queued() && is_quick(op))),
            );
            commands.extend(generator.one_in(2).then(|| op("RENAME missing other")));
            generated.extend(generator.accepted.iter().copied());
            undone.extend(generator.accepted.iter().copied().take(twins.compare(&commands).unwrap_or(0)));
        }
    }
    let missing = Vec::from_iter(generated.difference(&undone));
    assert!(seeds().count() < 500 || (missing.is_empty() && undone.len() > 60), "never undone: {missing:?}");
}
