//! The jobs that a seed chooses: random flows of steps, sleeps, signals, locks and children.
//!
//! Invariant: a job with all its children needs at most `FLOW_MAX_BYTES`, divided among the shards.
//! So the backlog would fit a few jobs at a time, although it needs several times the memory.

use std::cell::Cell;

use crate::parts::programs::Host;
use crate::progress::client::Client;

pub(super) const CAPACITY_BYTES: u64 = 384 << 10;
/// Without its first step, this is less than the 3/32 of the reserve that only the oldest job of a
/// shard may use.
const FLOW_MAX_BYTES: u64 = 14 << 10;
/// The memory of the rows of an action, or of a child, without a value.
const ACTION_BYTES: u64 = 700;
const BACKLOG_BYTES: u64 = 3 * CAPACITY_BYTES;
const FLOWS_MAX: usize = 200;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Stores a value of this length.
    Step(u64),
    Sleep(u64),
    /// Takes a lock and releases it.
    Lock,
    /// Waits for the signal of a client, or of the next job.
    AwaitSignal,
    /// Waits for a signal that never comes.
    AwaitNothing,
    /// Publishes the job with this index.
    Spawn(usize),
    Join(Vec<usize>),
}

#[derive(Debug, Default)]
pub(super) struct Job {
    pub topic: String,
    pub actions: Vec<Action>,
    pub is_child: bool,
    /// The earlier job that must end before this one begins, and their common KEY.
    pub follows: Option<usize>,
    pub key: Option<usize>,
    /// The job that gets its signal when this one ends.
    pub signals: Option<usize>,
    pub id: Cell<u64>,
    /// The number of confirmed actions. It stands for the entries that a library would read.
    pub position: Cell<usize>,
    pub is_waiting_for_signal: Cell<bool>,
    /// True once an ACK was sent.
    pub may_have_ended: Cell<bool>,
}

/// What all flows of a run have in common.
struct Shape<'a> {
    host: &'a Host,
    /// The kinds of actions between two steps.
    pauses: Vec<&'static str>,
    /// The end of the name of the children's topic.
    child_topic: &'static str,
    sleep_max_ms: u64,
}

/// With `has_late_signals`, later jobs of the same topic send the signals, but only when the jobs
/// that wait for them have nearly filled the memory.
pub(super) fn choose(client: &Client, has_late_signals: bool) -> Vec<Job> {
    let host = &client.host;
    let tags = host.pick(&[1, 1, 2]);
    let shape = Shape {
        host,
        pauses: host
            .pick(&[
                &["children"][..],
                &["sleep"],
                &["sleep", "lock", "none"],
                &["children", "sleep", "lock", "none"],
            ])
            .to_vec(),
        child_topic: host.pick(&["", "children"]),
        sleep_max_ms: host.pick(&[200, 3000]),
    };
    let signaller = host.pick(&[None, Some("client"), Some("client"), Some(""), Some("signals")]);
    let signaller = if has_late_signals { Some("") } else { signaller };
    let mut senders = Vec::new();
    let (keys, mut endless) = (host.pick(&[0, 0, 0, 60]), host.pick(&[0, 3]));
    let flow_bytes = FLOW_MAX_BYTES / tags;
    let mut jobs: Vec<Job> = Vec::new();
    let mut last_with_key = vec![None; keys];
    for flow in 0..FLOWS_MAX.min(usize::try_from(BACKLOG_BYTES / flow_bytes * 5 / 4).unwrap_or(0)) {
        let (at, tag) = (jobs.len(), format!("flows{{{}}}", flow as u64 % tags));
        jobs.push(Job { topic: tag.clone(), ..Job::default() });
        let first_bytes = flow_bytes / 3;
        let mut actions = vec![Action::Step(first_bytes - ACTION_BYTES)];
        if endless > 0 && client.chance(10) {
            endless -= 1;
            actions.extend([Action::Sleep(100), Action::AwaitNothing]);
            jobs[at].actions = actions;
            continue;
        }
        if signaller.is_some() {
            actions.push(Action::AwaitSignal);
        }
        actions.extend(shape.actions(&mut jobs, &tag, flow_bytes - first_bytes - ACTION_BYTES));
        jobs[at].actions = actions;
        if keys > 0 {
            jobs[at].key = Some(flow % keys);
            jobs[at].follows = last_with_key[flow % keys].replace(at);
        }
        if let Some(topic) = signaller.filter(|it| *it != "client") {
            senders.push(Job { topic: format!("{tag}{topic}"), signals: Some(at), ..Job::default() });
        }
        if !has_late_signals || senders.len() as u64 * (first_bytes + ACTION_BYTES) > CAPACITY_BYTES / 10 * 9
        {
            jobs.append(&mut senders);
        }
    }
    jobs.append(&mut senders);
    jobs
}

impl Shape<'_> {
    /// Chooses actions that need at most `bytes`, and adds their children to `jobs`.
    fn actions(&self, jobs: &mut Vec<Job>, tag: &str, mut bytes: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        while bytes > 2 * ACTION_BYTES {
            let part =
                if bytes > 5 * ACTION_BYTES { bytes / 2 + self.host.random_below(bytes / 4) } else { bytes };
            bytes -= part;
            match self.host.pick(&self.pauses) {
                "children" if part > 4 * ACTION_BYTES => {
                    let children = [(); 2].map(|()| {
                        let actions = self.actions(jobs, tag, part / 2 - ACTION_BYTES);
                        let topic = format!("{tag}{}", self.child_topic);
                        jobs.push(Job { topic, actions, is_child: true, ..Job::default() });
                        jobs.len() - 1
                    });
                    actions.extend(children.map(Action::Spawn));
                    actions.push(Action::Join(children.to_vec()));
                    continue;
                }
                "sleep" => actions.push(Action::Sleep(1 + self.host.random_below(self.sleep_max_ms))),
                "lock" => actions.push(Action::Lock),
                _ => {}
            }
            actions.push(Action::Step(part - 2 * ACTION_BYTES));
        }
        actions
    }
}
