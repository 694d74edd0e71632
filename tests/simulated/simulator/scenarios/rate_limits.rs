//! Clients on all nodes use two rate limits, while nodes crash or are cut off. They repeat each
//! call in their client sessions until it has a verdict, and sometimes once more.
//!
//! The *quota* does not refill during the scenario, so exactly its units must be allowed, each
//! once. The *rate* must allow no more than its terms in any span of time, and must refill.

use quorate_engine::effect::RequestKind;
use quorate_protocol::id::{ClientId, ShardId};
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, Connection, RECOVERY_US, STEP_US};
use super::faults;
use crate::check::violation::CheckResult;
use crate::parts::programs::command;
use crate::replies::{elements, number};

pub(crate) const PROPERTY: &str = "a rate limit is exact";

const QUOTA: u64 = 30;
const BURST: u64 = 5;
const INTERVAL_US: u64 = 100_000;

/// A call that has a verdict.
struct Call {
    is_of_quota: bool,
    began_us: u64,
    ended_us: u64,
    /// `None` if the call was refused.
    remaining: Option<u64>,
}

struct Caller {
    session: ClientId,
    connection: Connection,
    seq: u64,
    is_of_quota: bool,
    began_us: u64,
    /// The reply to the first attempt of a call that was allowed, and is repeated.
    first_reply: Option<Reply>,
    step: Step,
}

#[derive(Clone, Copy)]
enum Step {
    Idle,
    Resuming((u64, u64)),
    Calling((u64, u64)),
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.without_deletions());
    cluster.wait_for_preferred_leaders()?;
    let shard = ShardId(cluster.rng.pick(&Vec::from_iter(0..cluster.world.plan.shards)));
    let tag = cluster.new_name(shard);
    let lines =
        [format!("RATELIMIT {tag}rate 10 1s BURST {BURST}"), format!("RATELIMIT {tag}quota {QUOTA} 400d")];
    let mut callers: Vec<Caller> = (0..5).map(|_| Caller::new(cluster, shard)).collect::<Result<_, _>>()?;
    let mut calls = Vec::new();
    let (fault_step, steps) = (cluster.rng.below(40), cluster.rng.between(200..600));
    let mut step = 0;
    while step < steps || callers.iter().any(|caller| !matches!(caller.step, Step::Idle)) {
        if step == fault_step {
            faults::begin(cluster);
        } else if step == steps {
            cluster.world.network.heal();
        } else if step > steps + 4 * RECOVERY_US / STEP_US {
            return Err("a call gets no verdict".into());
        }
        for caller in &mut callers {
            calls.extend(caller.step(cluster, &lines, step < steps)?);
        }
        cluster.run_for(STEP_US)?;
        step += 1;
    }
    cluster.run_for(RECOVERY_US)?;
    let mut remaining =
        Vec::from_iter(calls.iter().filter(|it| it.is_of_quota).filter_map(|it| it.remaining));
    let rest = cluster.pipeline(vec![lines[1].clone(); 40])?;
    remaining.extend(rest.iter().filter_map(remaining_of));
    remaining.sort_unstable();
    if !remaining.iter().copied().eq(0..QUOTA) {
        return Err(format!("the allowed calls of the quota have left {remaining:?}"));
    }
    check_spans(&calls)?;
    let allowed = cluster.pipeline(vec![lines[0].clone(); 5])?.iter().filter_map(remaining_of).count();
    if allowed as u64 == BURST {
        Ok(())
    } else {
        Err(format!("after a pause, only {allowed} calls are allowed"))
    }
}

fn remaining_of(reply: &Reply) -> Option<u64> {
    if let [Reply::Int(1), remaining, _] = elements(reply) { Some(number(remaining)) } else { None }
}

fn check_spans(calls: &[Call]) -> CheckResult {
    let allowed = Vec::from_iter(calls.iter().filter(|call| !call.is_of_quota && call.remaining.is_some()));
    for (first, last) in allowed.iter().flat_map(|first| allowed.iter().map(move |last| (first, last))) {
        let is_within = |call: &&&Call| call.began_us >= first.began_us && call.ended_us <= last.ended_us;
        let (count, span_us) =
            (allowed.iter().filter(is_within).count(), last.ended_us.saturating_sub(first.began_us));
        // The clocks of the nodes may run fast.
        if count as u64 > BURST + (span_us + span_us / 10).div_ceil(INTERVAL_US) {
            return Err(format!("{count} calls are allowed within {span_us} us"));
        }
    }
    Ok(())
}

impl Caller {
    fn new(cluster: &mut Cluster, shard: ShardId) -> Result<Self, String> {
        loop {
            let at = cluster.any_node();
            let connection = cluster.connect_in_any_way(at, shard)?;
            if let Some(session) = connection.session {
                let (first_reply, step) = (None, Step::Idle);
                return Ok(Self {
                    session,
                    connection,
                    seq: 0,
                    is_of_quota: false,
                    began_us: 0,
                    first_reply,
                    step,
                });
            }
        }
    }

    fn step(
        &mut self,
        cluster: &mut Cluster,
        lines: &[String; 2],
        may_begin: bool,
    ) -> Result<Option<Call>, String> {
        let (Step::Resuming(request) | Step::Calling(request)) = self.step else {
            if may_begin && cluster.rng.chance(500) {
                (self.seq, self.is_of_quota, self.began_us) =
                    (self.seq + 1, cluster.rng.chance(300), cluster.world.time);
                self.send(cluster, lines);
            }
            return Ok(None);
        };
        match (cluster.take_reply(request), self.step) {
            (None, _) if cluster.is_open(&self.connection) => {}
            (None | Some(Reply::Error(_)), _) => self.reconnect(cluster),
            (Some(_), Step::Resuming(_)) => self.send(cluster, lines),
            (Some(reply), _)
                if self.first_reply.is_none()
                    && remaining_of(&reply).is_some()
                    && cluster.rng.chance(300) =>
            {
                self.first_reply = Some(reply);
                self.reconnect(cluster);
            }
            (Some(reply), _) => {
                if let Some(first) = self.first_reply.take().filter(|first| *first != reply) {
                    return Err(format!("a call gets {first:?}, and its repetition {reply:?}"));
                }
                self.step = Step::Idle;
                let Self { is_of_quota, began_us, .. } = *self;
                return Ok(Some(Call {
                    is_of_quota,
                    began_us,
                    ended_us: cluster.world.time,
                    remaining: remaining_of(&reply),
                }));
            }
        }
        Ok(None)
    }

    fn send(&mut self, cluster: &mut Cluster, lines: &[String; 2]) {
        let line = &lines[usize::from(self.is_of_quota)];
        self.step = Step::Calling(cluster.post_at(
            &mut self.connection,
            command(line),
            Some((self.session, self.seq)),
        ));
    }

    fn reconnect(&mut self, cluster: &mut Cluster) {
        cluster.close(&self.connection);
        let at = cluster.running_node();
        self.connection = cluster.open(at, false);
        self.step =
            Step::Resuming(cluster.post_kind(&mut self.connection, RequestKind::ResumeClient(self.session)));
    }
}
