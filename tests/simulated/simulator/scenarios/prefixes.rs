//! Clients follow a prefix while one writer for each shard changes its keys, and nodes crash or are
//! cut off. The part of each shard in each view must be a state that existed, and not older than
//! the request or the last view. After the faults, all followers must reach the present state,
//! although they would wait for an hour.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::PrefixReply;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, Connection, RECOVERY_US, STEP_US};
use super::faults;
use crate::check::violation::CheckResult;
use crate::replies::elements;

pub(crate) const VIEWS: &str = "each view of a prefix has existed";
pub(crate) const PRESENT: &str = "followers of a prefix reach the present";

const NAMES: usize = 5;
/// Other keys of each shard, so that a scan takes several steps.
const OTHER_KEYS: usize = 200;

type View = BTreeMap<Bytes, Bytes>;
type Request = (u64, u64);

struct Writer {
    /// The beginning of its names. It has the tag of the shard.
    base: String,
    /// All states that the keys may have had, in order.
    states: Vec<View>,
    /// The keys have had this state for certain.
    confirmed: usize,
    connection: Option<Connection>,
    request: Option<Request>,
    /// A key with a TTL. Nothing else is written until it has expired.
    expiring: Option<String>,
}

struct Follower {
    prefix: String,
    connection: Connection,
    request: Option<Request>,
    revision: String,
    view: View,
    /// For each writer, the oldest state that the next view may have.
    oldest: Vec<usize>,
}

pub(super) fn check_views(cluster: &mut Cluster) -> CheckResult {
    run(cluster, false)
}

pub(super) fn reach_present(cluster: &mut Cluster) -> CheckResult {
    run(cluster, true)
}

fn run(cluster: &mut Cluster, checks_progress: bool) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.without_deletions());
    cluster.wait_for_preferred_leaders()?;
    let shards = (0..cluster.world.plan.shards).map(ShardId);
    let mut writers: Vec<Writer> =
        shards.map(|shard| Writer::new(cluster, shard)).collect::<Result<_, _>>()?;
    let prefixes = ["p/".to_owned(), "p/".to_owned(), "p".to_owned(), writers[0].base.clone()];
    let mut followers = prefixes.map(|prefix| Follower::new(cluster, prefix, writers.len()));
    for _ in 0..2 {
        if cluster.rng.chance(300) {
            writers.iter_mut().for_each(|writer| writer.states.push(View::new()));
            cluster.succeed("FLUSHDB")?;
        }
        writers.iter_mut().for_each(|writer| writer.begin(cluster));
        let (fault_step, steps) = (cluster.rng.below(60), cluster.rng.between(80..400));
        for step in 0..steps + RECOVERY_US / STEP_US {
            if step == fault_step {
                faults::begin(cluster);
            } else if step == steps {
                cluster.world.network.heal();
            }
            writers.iter_mut().for_each(|writer| writer.step(cluster, step < steps));
            followers.iter_mut().try_for_each(|follower| follower.step(cluster, &writers))?;
            cluster.run_for(STEP_US)?;
        }
        writers.iter_mut().try_for_each(|writer| writer.read_present(cluster))?;
        let deadline = cluster.world.time + RECOVERY_US;
        while checks_progress && let Some(late) = followers.iter().find(|it| !it.is_current(&writers)) {
            if cluster.world.time > deadline {
                return Err(format!("a follower of {} stays at {:?}", late.prefix, late.view));
            }
            followers.iter_mut().try_for_each(|follower| follower.step(cluster, &writers))?;
            cluster.run_for(STEP_US)?;
        }
    }
    Ok(())
}

impl Writer {
    fn new(cluster: &mut Cluster, shard: ShardId) -> Result<Self, String> {
        let tag = cluster.new_name(shard);
        let others: String = (0..OTHER_KEYS).map(|number| format!(" {tag}{number} x")).collect();
        cluster.ask(&format!("MSET{others}"))?;
        let (base, states) = (format!("p/{tag}"), vec![View::new()]);
        Ok(Self { base, states, confirmed: 0, connection: None, request: None, expiring: None })
    }

    fn begin(&mut self, cluster: &mut Cluster) {
        let at = cluster.any_node();
        (self.connection, self.request, self.expiring) = (Some(cluster.connect(at)), None, None);
    }

    /// After an error, the writer stops, because it does not know the state.
    fn step(&mut self, cluster: &mut Cluster, may_write: bool) {
        if let Some(request) = self.request {
            match cluster.take_reply(request) {
                None => return,
                Some(Reply::Error(_)) => self.connection = None,
                Some(reply) if self.expiring.is_some() && reply != Reply::Int(0) => {}
                Some(_) => (self.confirmed, self.expiring) = (self.states.len() - 1, None),
            }
            self.request = None;
        }
        if may_write && self.connection.is_some() && cluster.rng.chance(400) {
            let line = self.expiring.as_ref().map(|key| format!("EXISTS {key}"));
            let line = line.unwrap_or_else(|| self.next_write(cluster));
            self.request = self.connection.as_mut().map(|connection| cluster.post(connection, &line));
        }
    }

    fn next_write(&mut self, cluster: &mut Cluster) -> String {
        let first = cluster.rng.index(NAMES);
        let [key, other] = [first, (first + 1) % NAMES].map(|number| format!("{}{number}", self.base));
        // Values repeat, so states and revisions do too.
        let value = cluster.rng.pick(&["a", "b", "c"]);
        let mut state = self.states.last().expect("there is a first state").clone();
        let line = match cluster.rng.below(8) {
            0 | 1 => {
                state.retain(|name, _| *name != key && *name != other);
                format!("DEL {key} {other}")
            }
            2 if let Some(value) = state.remove(key.as_bytes()) => {
                state.insert(other.clone().into(), value);
                format!("RENAME {key} {other}")
            }
            3 => {
                state.insert(key.clone().into(), value.into());
                self.states.push(state.clone());
                state.remove(key.as_bytes());
                self.expiring = Some(key.clone());
                format!("SET {key} {value} PX {}", cluster.rng.between(1..60))
            }
            _ => {
                state.extend([&key, &other].map(|name| (name.clone().into(), value.into())));
                format!("MSET {key} {value} {other} {value}")
            }
        };
        self.states.push(state);
        line
    }

    fn read_present(&mut self, cluster: &mut Cluster) -> CheckResult {
        let names = Vec::from_iter((0..NAMES).map(|number| format!("{}{number}", self.base)));
        let values = cluster.ask(&format!("MGET {}", names.join(" ")))?;
        let pair = |(name, value): (String, &Reply)| match value {
            Reply::Bulk(value) => Some((name.into(), value.clone())),
            _ => None,
        };
        let state: View = names.into_iter().zip(elements(&values)).filter_map(pair).collect();
        self.states.push(state);
        self.confirmed = self.states.len() - 1;
        Ok(())
    }
}

impl Follower {
    fn new(cluster: &mut Cluster, prefix: String, shards: usize) -> Self {
        let (connection, revision) = (Self::connect(cluster), "0".to_owned());
        Self { prefix, connection, request: None, revision, view: View::new(), oldest: vec![0; shards] }
    }

    fn connect(cluster: &mut Cluster) -> Connection {
        let (at, is_ordered) = (cluster.running_node(), cluster.rng.chance(500));
        cluster.open(at, is_ordered)
    }

    /// The followed writers with their numbers, and the part of each in the view.
    fn parts<'a>(&self, writers: &'a [Writer]) -> Vec<(usize, &'a Writer, View)> {
        let followed = writers.iter().enumerate().filter(|(_, writer)| writer.base.starts_with(&self.prefix));
        let part = |(number, writer): (usize, &'a Writer)| {
            let mut part = self.view.clone();
            part.retain(|name, _| name.starts_with(writer.base.as_bytes()));
            (number, writer, part)
        };
        followed.map(part).collect()
    }

    fn is_current(&self, writers: &[Writer]) -> bool {
        self.parts(writers).iter().all(|(_, writer, part)| writer.states.last() == Some(part))
    }

    fn step(&mut self, cluster: &mut Cluster, writers: &[Writer]) -> CheckResult {
        match self.request.and_then(|request| cluster.take_reply(request)) {
            None if cluster.is_open(&self.connection) && self.request.is_some() => return Ok(()),
            None if cluster.is_open(&self.connection) => {}
            None | Some(Reply::Error(_)) => {
                cluster.close(&self.connection);
                self.connection = Self::connect(cluster);
            }
            Some(reply) => {
                self.apply(PrefixReply::parse(reply).ok_or("a reply has another form")?, writers)?
            }
        }
        self.request = None;
        // A slow follower gets several changes at once.
        if cluster.rng.chance(300) {
            for (oldest, writer) in self.oldest.iter_mut().zip(writers) {
                *oldest = writer.confirmed.max(*oldest);
            }
            let line = format!("GETPREFIX {} AFTER {} WAIT 3600000", self.prefix, self.revision);
            self.request = Some(cluster.post(&mut self.connection, &line));
        }
        Ok(())
    }

    fn apply(&mut self, reply: PrefixReply, writers: &[Writer]) -> CheckResult {
        if reply.is_full {
            self.view.clear();
        }
        for name in &reply.deleted {
            self.view.remove(name).ok_or_else(|| format!("{name:?} is deleted, but was not in the view"))?;
        }
        for (name, value) in reply.values {
            if self.view.insert(name.clone(), value.clone()) == Some(value) {
                return Err(format!("{name:?} is among the changes, but has its old value"));
            }
        }
        self.revision = String::from_utf8_lossy(&reply.revision).into_owned();
        let parts = self.parts(writers);
        if parts.iter().map(|(.., part)| part.len()).sum::<usize>() != self.view.len() {
            return Err(format!("the view of {} has other keys: {:?}", self.prefix, self.view));
        }
        for (number, writer, part) in parts {
            let possible = &writer.states[self.oldest[number]..];
            let found = possible.iter().position(|state| *state == part);
            self.oldest[number] += found.ok_or_else(|| format!("{part:?} is none of {possible:?}"))?;
        }
        Ok(())
    }
}
