//! Sentinels agree on a master that serves, and keep it while it does. A node sends its clients
//! away when it is cut off. Every node closes its subscribers when they may miss a message, but not
//! for an election.

use quorate_engine::effect::{Input, RequestKind};
use quorate_protocol::id::ShardId;
use quorate_protocol::live_messages::{ChannelKind, ChannelNames, LiveCommand, LiveMessage};

use super::cluster::{Cluster, Connection, RECOVERY_US, REPORT_US, STEP_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;

pub(crate) const MASTER: &str = "Sentinels agree on a master that serves";
pub(crate) const SUBSCRIBERS: &str = "nodes close the subscribers that miss a message";

/// All nodes have reacted to a fault within this time.
const NOTICED_US: u64 = 3_000_000;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Crash,
    Stop,
    Freeze,
    Partition,
}

fn start(cluster: &mut Cluster, are_sentinels: bool) -> Result<Vec<usize>, String> {
    cluster.world.plan.sentinels = are_sentinels;
    cluster.wait_for_preferred_leaders()?;
    cluster.run_for(REPORT_US)?;
    Ok((0..cluster.world.nodes.len()).collect())
}

fn named_by(cluster: &Cluster, at: usize) -> Option<usize> {
    let master = cluster.world.nodes[at].engine.as_ref()?.sentinel_view()?.master.as_ref()?;
    cluster.world.nodes.iter().position(|node| node.id == master.node)
}

fn agreed_master(cluster: &Cluster, nodes: &[usize]) -> Result<usize, String> {
    let named = Vec::from_iter(nodes.iter().map(|at| named_by(cluster, *at)));
    let master = named[0].filter(|master| nodes.contains(master) && named.iter().all(|it| *it == named[0]));
    master.ok_or_else(|| format!("the nodes at {nodes:?} name {named:?}"))
}

fn keep_master(cluster: &mut Cluster, nodes: &[usize], master: usize, time_us: u64) -> CheckResult {
    for _ in 0..time_us / STEP_US {
        cluster.run_for(STEP_US)?;
        let named = agreed_master(cluster, nodes)?;
        if named != master {
            return Err(format!("the master changes from the healthy node at {master} to {named}"));
        }
    }
    Ok(())
}

fn cut(cluster: &mut Cluster, first: usize, second: usize) {
    cluster.world.network.blocked[first][second] = true;
    cluster.world.network.blocked[second][first] = true;
}

fn without(nodes: &[usize], left_out: usize) -> Vec<usize> {
    nodes.iter().copied().filter(|at| *at != left_out).collect()
}

fn leader(cluster: &Cluster) -> Result<usize, String> {
    cluster.leader(ShardId::FIRST).ok_or_else(|| "shard 0 has no leader".into())
}

pub(super) fn name_master(cluster: &mut Cluster) -> CheckResult {
    let all = start(cluster, true)?;
    let fault = cluster.rng.pick(&[Fault::Crash, Fault::Stop, Fault::Freeze]);
    for fault in [fault, Fault::Partition] {
        let failing = [agreed_master(cluster, &all)?, leader(cluster)?, cluster.any_node()];
        let failing = cluster.rng.pick(&failing);
        survive(cluster, &all, failing, fault).map_err(|why| format!("{fault:?} at {failing}: {why}"))?;
    }
    let master = agreed_master(cluster, &all)?;
    let other = cluster.rng.pick(&without(&all, master));
    cut(cluster, master, other);
    cluster.run_for(2 * RECOVERY_US)?;
    let master = agreed_master(cluster, &all).map_err(|why| format!("without one link, {why}"))?;
    cluster.world.network.heal();
    cluster.run_for(RECOVERY_US)?;
    return_without(cluster, &all, master).map_err(|why| format!("after a crash of all nodes, {why}"))
}

/// A client that subscribes before there is a majority must learn of the new master.
fn return_without(cluster: &mut Cluster, all: &[usize], master: usize) -> CheckResult {
    for at in all {
        _ = cluster.world.crash(*at, false, false);
    }
    let returning = without(all, master);
    let first = cluster.rng.pick(&returning);
    cluster.world.schedule(cluster.world.time, Event::Start { node: first });
    cluster.run_for(REPORT_US)?;
    let channels = ChannelNames { kind: ChannelKind::Channel, names: vec!["+switch-master".into()] };
    let (_, subscriber) = ask_live(cluster, first, LiveCommand::Subscribe(channels))?;
    for node in without(&returning, first) {
        cluster.world.schedule(cluster.world.time, Event::Start { node });
    }
    cluster.run_for(2 * RECOVERY_US)?;
    agreed_master(cluster, &returning)?;
    if !cluster.world.host.0.borrow().live_messages.contains_key(&subscriber) {
        return Err(format!("the node at {first} does not announce its first master"));
    }
    cluster.world.schedule(cluster.world.time, Event::Start { node: master });
    cluster.run_for(RECOVERY_US)
}

fn survive(cluster: &mut Cluster, all: &[usize], failing: usize, fault: Fault) -> CheckResult {
    let before = agreed_master(cluster, all)?;
    let healthy = without(all, failing);
    match fault {
        Fault::Crash => _ = cluster.world.crash(failing, cluster.rng.chance(500), false),
        Fault::Stop => cluster.world.post(failing, Input::Resign),
        Fault::Freeze => cluster.world.nodes[failing].paused_until = cluster.world.time + NOTICED_US,
        Fault::Partition => healthy.iter().for_each(|other| cut(cluster, failing, *other)),
    }
    if failing == before {
        cluster.run_for(NOTICED_US)?;
    } else {
        keep_master(cluster, &healthy, before, NOTICED_US)?;
    }
    let master = agreed_master(cluster, &healthy)?;
    if fault == Fault::Partition && named_by(cluster, failing).is_some() {
        return Err("a node that is cut off names a master".into());
    }
    cluster.try_at(master, "SET written 1")?.ok_or("the master refuses a write")?;
    match fault {
        Fault::Crash => cluster.world.schedule(cluster.world.time, Event::Start { node: failing }),
        Fault::Stop => cluster.restart(failing, REPORT_US),
        Fault::Freeze | Fault::Partition => cluster.world.network.heal(),
    }
    keep_master(cluster, &healthy, master, RECOVERY_US)
}

fn ask_live(cluster: &mut Cluster, at: usize, command: LiveCommand) -> Result<(Connection, u64), String> {
    let mut connection = cluster.connect(at);
    let request = cluster.post_kind(&mut connection, RequestKind::Live(command));
    let reply = cluster.reply_within(request, NOTICED_US)?.filter(|reply| reply.failure().is_none());
    reply.map(|_| (connection, request.0)).ok_or_else(|| "a command about live messages fails".into())
}

/// A subscriber on each node.
struct Subscribers {
    connections: Vec<(Connection, u64)>,
    published: usize,
}

impl Subscribers {
    fn connect(cluster: &mut Cluster, nodes: &[usize]) -> Result<Self, String> {
        let command =
            LiveCommand::Subscribe(ChannelNames { kind: ChannelKind::Channel, names: vec!["news".into()] });
        let connections =
            nodes.iter().map(|at| ask_live(cluster, *at, command.clone())).collect::<Result<_, _>>()?;
        Ok(Self { connections, published: 0 })
    }

    fn publish(&mut self, cluster: &mut Cluster, at: usize) -> CheckResult {
        let message = LiveMessage { is_sharded: false, channel: "news".into(), body: "text".into() };
        self.published += 1;
        ask_live(cluster, at, LiveCommand::Publish(message)).map(drop)
    }

    /// Checks that each subscriber has all messages or is closed. Returns the nodes of the latter.
    fn closed(&self, cluster: &Cluster) -> Result<Vec<usize>, String> {
        let mut closed = Vec::new();
        for (connection, number) in &self.connections {
            let received = cluster.world.host.0.borrow().live_messages.get(number).copied().unwrap_or(0);
            if !cluster.is_open(connection) {
                closed.push(connection.at);
            } else if received != self.published {
                return Err(format!(
                    "the subscriber at {} stays with {received} of {}",
                    connection.at, self.published
                ));
            }
        }
        Ok(closed)
    }
}

pub(super) fn close_subscribers(cluster: &mut Cluster) -> CheckResult {
    let are_sentinels = cluster.rng.chance(300);
    let all = start(cluster, are_sentinels)?;
    let followers = without(&all, leader(cluster)?);
    let mut subscribers = Subscribers::connect(cluster, &followers)?;
    cluster.restart(leader(cluster)?, REPORT_US);
    followers.iter().try_for_each(|at| subscribers.publish(cluster, *at))?;
    cluster.run_for(RECOVERY_US)?;
    if !subscribers.closed(cluster)?.is_empty() {
        return Err("an election closes a subscriber".into());
    }

    let mut subscribers = Subscribers::connect(cluster, &all)?;
    let publisher = cluster.any_node();
    let unreached = cluster.rng.pick(&without(&all, publisher));
    cut(cluster, publisher, unreached);
    let delay_us = cluster.rng.below(NOTICED_US);
    cluster.run_for(delay_us)?;
    subscribers.publish(cluster, publisher)?;
    cluster.run_for(NOTICED_US)?;
    subscribers.closed(cluster)?;

    cluster.world.network.heal();
    cluster.run_for(RECOVERY_US)?;
    let mut subscribers = Subscribers::connect(cluster, &all)?;
    for _ in 0..10 {
        let at = cluster.any_node();
        cluster.world.cut_random_link();
        subscribers.publish(cluster, at)?;
    }
    cluster.run_for(NOTICED_US)?;
    subscribers.closed(cluster)?;

    cluster.run_for(RECOVERY_US)?;
    let mut subscribers = Subscribers::connect(cluster, &all)?;
    let isolated = cluster.any_node();
    let others = without(&all, isolated);
    others.iter().for_each(|other| cut(cluster, isolated, *other));
    subscribers.publish(cluster, others[0])?;
    cluster.run_for(NOTICED_US)?;
    match subscribers.closed(cluster)? {
        closed if closed == [isolated] => Ok(()),
        closed => {
            Err(format!("the node at {isolated} is cut off, and those at {closed:?} close subscribers"))
        }
    }
}
