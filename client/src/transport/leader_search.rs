//! Finds the address of the node that leads shard 0.
//!
//! Each node is asked for its own role, on a connection that serves nothing else. So the names that
//! the nodes announce do not matter, and a failure here never fails a request.

use std::ops::ControlFlow;
use std::time::Duration;

use quorate_protocol::reply::{Code, Reply};
use quorate_security::{Dialer, Preference, Target};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dial::Socket;
use crate::clock::now;
use crate::decode::{Fields, text};

/// How much longer the round trip of the leader may be than that of the usual node.
const NEAR_WITHIN: Duration = Duration::from_millis(1);

/// The limits of a search.
#[derive(Debug, Clone, Copy)]
pub(super) struct Effort {
    limit: Duration,
    /// A busy machine only makes a round trip longer, so the shortest of several counts.
    pings: u32,
}

impl Effort {
    pub(super) const BEFORE_CONNECTING: Self = Self { limit: Duration::from_millis(300), pings: 8 };
    pub(super) const IN_BACKGROUND: Self = Self { limit: Duration::from_secs(3), pings: 32 };
}

/// What a search knows about one node.
#[derive(Debug, Clone, Copy)]
enum Probe {
    Running,
    Failed,
    /// No search can succeed: the cluster has several shards, or the user lacks a right. Each
    /// further refusal would appear in the node's ACL LOG.
    Futile,
    Answered {
        leads: bool,
        round_trip: Duration,
    },
}

/// Takes the reply to STATUS.
pub(super) fn is_leader(status: Reply) -> bool {
    Fields::of(status).and_then(|mut fields| text(fields.take("role"))).is_ok_and(|role| role == "leader")
}

/// Lasts for all connections of a client.
#[derive(Debug)]
pub(super) struct LeaderSearch<'a> {
    addresses: &'a [String],
    preference: Preference,
}

impl<'a> LeaderSearch<'a> {
    pub(super) fn new(target: &'a Target) -> Self {
        let preference = if target.addresses.len() > 1 { target.preference } else { Preference::First };
        Self { addresses: &target.addresses, preference }
    }

    pub(super) fn is_on(&self) -> bool {
        self.preference != Preference::First
    }

    /// Ends all searches of this client.
    pub(super) fn give_up(&mut self) {
        self.preference = Preference::First;
    }

    /// Asks all addresses but the last `skipped`, from the index `first` on. Returns the index of
    /// the leader's address, or `None` if no leader is near.
    pub(super) async fn run(
        &mut self,
        dialer: &Dialer,
        first: usize,
        skipped: usize,
        effort: Effort,
    ) -> Option<usize> {
        let Self { addresses, preference } = *self;
        let count = addresses.len() - skipped;
        if !self.is_on() || count < 2 {
            return None;
        }
        let index_at = |position: usize| (first + position) % addresses.len();
        let mut tasks = JoinSet::new();
        for position in 0..count {
            let (dialer, address) = (dialer.clone(), addresses[index_at(position)].clone());
            tasks.spawn(async move {
                let answer = timeout(effort.limit, probe(&dialer, &address, preference, effort)).await;
                (position, answer.map_or(Probe::Failed, |(Ok(probe) | Err(probe))| probe))
            });
        }
        let mut probes = vec![Probe::Running; count];
        while let Some(Ok((position, result))) = tasks.join_next().await {
            if matches!(result, Probe::Futile) {
                self.give_up();
                return None;
            }
            probes[position] = result;
            if let ControlFlow::Break(leader) = near_leader(&probes) {
                return leader.map(index_at);
            }
        }
        None
    }
}

/// Returns `Break` as soon as the probes that still run cannot change the result.
fn near_leader(probes: &[Probe]) -> ControlFlow<Option<usize>> {
    // Without a search, the client would use the first node that answers.
    let mut usual = None;
    for (position, probe) in probes.iter().enumerate() {
        match *probe {
            Probe::Running if usual.is_none() => break,
            Probe::Running | Probe::Failed | Probe::Futile => {}
            Probe::Answered { leads, round_trip } => {
                let is_near = round_trip <= *usual.get_or_insert(round_trip) + NEAR_WITHIN;
                if leads {
                    return ControlFlow::Break(is_near.then_some(position));
                }
            }
        }
    }
    ControlFlow::Continue(())
}

/// The error is the result of a probe that has ended early.
async fn probe(
    dialer: &Dialer,
    address: &str,
    preference: Preference,
    effort: Effort,
) -> Result<Probe, Probe> {
    let mut socket = Socket::open(dialer, address, 0, effort.limit).await.or(Err(Probe::Failed))?;
    // STATUS lists only the shards that this node holds.
    if preference == Preference::Automatic
        && matches!(ask(&mut socket, "SHARDS").await?, Reply::Array(shards) if shards.len() > 1)
    {
        return Err(Probe::Futile);
    }
    let leads = is_leader(ask(&mut socket, "STATUS").await?);
    let mut round_trip = effort.limit;
    for _ in 0..effort.pings {
        let sent_at = now();
        ask(&mut socket, "PING").await?;
        round_trip = round_trip.min(now() - sent_at);
    }
    Ok(Probe::Answered { leads, round_trip })
}

async fn ask(socket: &mut Socket, verb: &'static str) -> Result<Reply, Probe> {
    match socket.call(vec![verb.into()]).await {
        Ok(Reply::Error(failure)) if failure.code == Code::NoPerm => Err(Probe::Futile),
        Ok(Reply::Error(_)) | Err(_) => Err(Probe::Failed),
        Ok(reply) => Ok(reply),
    }
}

#[cfg(test)]
mod tests {
    use super::Probe::{Failed, Running};
    use super::*;

    #[test]
    fn only_a_leader_as_near_as_the_usual_node_is_chosen() {
        let node = |leads, ms| Probe::Answered { leads, round_trip: Duration::from_millis(ms) };
        let (follower, near, far) = (node(false, 1), node(true, 2), node(true, 3));
        assert_eq!(near_leader(&[follower, Running, near]), ControlFlow::Break(Some(2)));
        assert_eq!(near_leader(&[Failed, follower, far]), ControlFlow::Break(None));
        assert_eq!(near_leader(&[Failed, far]), ControlFlow::Break(Some(1)));
        assert_eq!(near_leader(&[Running, far]), ControlFlow::Continue(()));
        assert_eq!(near_leader(&[follower, Running]), ControlFlow::Continue(()));
    }
}
