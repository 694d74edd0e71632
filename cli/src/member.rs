//! `quorate member`: changes the members of the cluster and shows how replicas move.
//!
//! The cluster replies when it has stored the change, and moves the replicas afterwards. With
//! `--wait`, the program shows the progress and ends when all replicas have moved, and vote.
//! A node that is added must also show that it works.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use quorate_client::{Error, Member, ShardInfo};
use quorate_security::input;
use serde_json::json;

use crate::arguments::{Change, NodeArgs};
use crate::connection::{Cluster, View};
use crate::error::{CliError, INTERRUPTED};
use crate::learner::Learner;
use crate::output::Screen;
use crate::placement::is_same_set;
use crate::presence::{self, Presence};
use crate::slow_moves::SlowMoves;
use crate::survey::Survey;

/// The interval between two requests for the progress.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A membership change and its expected result.
struct PlannedChange {
    words: Vec<String>,
    node: String,
    wait: bool,
    /// The `standing` of the node in the reply of MEMBERS when the change is complete.
    standing: &'static str,
    /// The message that is printed when the change is complete.
    done: &'static str,
}

impl PlannedChange {
    fn of(change: &Change) -> Result<Self, CliError> {
        let (verb, node, wait, standing, done) = match change {
            Change::Add { id, wait, .. } => ("ADD", id, *wait, "active", "has all its replicas"),
            Change::Drain(NodeArgs { id, wait }) => {
                ("DRAIN", id, *wait, "draining", "is drained: it holds no shard")
            }
            Change::Remove(NodeArgs { id, wait }) => {
                ("REMOVE", id, *wait, "gone", "is removed; its process can be stopped")
            }
            Change::Cancel(NodeArgs { id, wait }) => ("CANCEL", id, *wait, "active", "has all its replicas"),
        };
        let node = input::trim(node).to_owned();
        let mut words = vec!["MEMBER".to_owned(), verb.to_owned(), node.clone()];
        if let Change::Add { address, .. } = change {
            words.push(input::address(address, input::PEER_PORT)?);
        }
        Ok(Self { words, node, wait, standing, done })
    }

    fn leaves(&self) -> bool {
        self.standing != "active"
    }

    /// Returns whether the cluster had already stored the same change before this request. `before`
    /// is the state of the cluster at that time.
    fn was_decided(&self, before: &View, node: u64) -> bool {
        match before.members.iter().find(|member| member.node == node) {
            Some(row) => is_decided(row, self.standing),
            None => self.standing == "gone",
        }
    }

    /// Returns a warning if so few active nodes remain that shards do not survive the loss of a
    /// node.
    fn redundancy_warning(&self, before: &View, node: u64) -> Option<String> {
        let active = before.members.iter().filter(|member| member.standing == "active");
        let left = active.filter(|member| member.node != node).count();
        let text = match left {
            _ if !self.leaves() => return None,
            1 => "1 active node is left: shards have one replica, and are lost with it".to_owned(),
            2 => {
                "2 active nodes are left: shards have two replicas, and stop if either node fails".to_owned()
            }
            _ => return None,
        };
        Some(format!("{text}; add a node, or run `quorate member cancel` for a draining node"))
    }

    /// Says which addresses clients need after a removal, because they never learn new ones.
    fn address_warning(&self, before: &View, node: u64) -> Option<String> {
        let is_listed = before.members.iter().any(|member| member.node == node && !member.client.is_empty());
        let stays = |member: &&Member| {
            member.node != node && member.standing == "active" && !member.client.is_empty()
        };
        let addresses: Vec<&str> =
            before.members.iter().filter(stays).map(|member| &member.client[..]).collect();
        (self.standing == "gone" && is_listed && !addresses.is_empty()).then(|| {
            format!(
                "a client stops working when all nodes in its URL are removed; give clients the nodes that stay: {}",
                addresses.join(",")
            )
        })
    }

    fn print_end(&self, screen: &Screen, node: u64, shard_count: usize) {
        screen.line(&format!("node {node} {}", self.done));
        if shard_count == 0 && !self.leaves() {
            screen.note(&format!(
                "node {node} gets no replica, because all are placed on other members; \
                 if it replaces one of them, run `quorate member remove ID --wait`"
            ));
        }
    }

    /// Says what to do if the change moves a shard to a node without room.
    fn misfit_cure(&self, node: u64) -> String {
        if self.leaves() {
            format!("enlarge that node, or run `quorate member cancel {node}` and add a node first")
        } else {
            "enlarge that node, or drain it".to_owned()
        }
    }
}

/// Sends the change to the cluster. With `--wait`, shows the progress until the replicas have
/// moved.
pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    change: &Change,
) -> Result<ExitCode, CliError> {
    let planned = PlannedChange::of(change)?;
    let before = cluster.learn_addresses().await.ok();
    let reply = cluster.client().await?.call(planned.words.clone()).await?;
    let node: u64 = planned
        .node
        .parse()
        .map_err(|_| CliError::internal("the cluster accepted a node id that is not a number"))?;
    let note = |text: &str| {
        if !screen.is_json() {
            screen.note(text)
        }
    };
    let already = before.as_ref().is_some_and(|before| planned.was_decided(before, node));
    if let Some(text) =
        before.as_ref().and_then(|before| planned.redundancy_warning(before, node)).filter(|_| !already)
    {
        note(&text);
    }
    if let Some(text) = before.as_ref().and_then(|before| planned.address_warning(before, node)) {
        note(&text);
    }
    if !planned.wait {
        screen.reply(&reply);
        note(&if already {
            let standing = if planned.standing == "gone" { "being removed" } else { planned.standing };
            format!(
                "node {node} was already {standing}; `quorate status` shows whether replicas are still moving"
            )
        } else {
            "replicas are moving now; `quorate status` shows the progress".to_owned()
        });
        SlowMoves::default().predict(cluster, screen, &planned.misfit_cure(node)).await;
        return Ok(ExitCode::SUCCESS);
    }
    tokio::select! {
        // The first poll installs the signal handler, which must happen before `watch` prints.
        biased;
        _ = tokio::signal::ctrl_c() => {
            let back = if planned.standing == "active" { "" } else { "; `quorate member cancel` cancels it" };
            let text = format!("interrupted, but the change continues; `quorate status` shows the progress{back}");
            Err(CliError::new(INTERRUPTED, text))
        }
        () = watch(cluster, screen, &planned, node) => Ok(ExitCode::SUCCESS),
    }
}

/// The progress of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The node that replied has not received the change yet.
    Undecided,
    /// The new node has not started yet.
    NotStarted,
    /// Replicas are moving. Contains the number of shards whose replicas have already moved.
    Moved(usize),
    /// All replicas have moved.
    Done,
}

/// The shards whose replicas a change moves. Shards stay in the set after their replicas have
/// moved, so that the progress can be shown as "2 of 5 shards".
#[derive(Debug, Default)]
struct AffectedShards(BTreeSet<u64>);

impl AffectedShards {
    fn stage(&mut self, view: &View, learner: &Learner, node: u64, standing: &str) -> Stage {
        let Some(row) = view.members.iter().find(|member| member.node == node) else {
            return if standing == "gone" && knows_removal(view, node) {
                Stage::Done
            } else {
                Stage::Undecided
            };
        };
        let leaves = standing != "active";
        if !is_decided(row, standing) {
            return Stage::Undecided;
        }
        let touches = |shard: &&ShardInfo| {
            let wanted = shard.target.contains(&node);
            wanted || shard.replicas.contains(&node)
        };
        self.0.extend(view.shards.iter().filter(touches).map(|shard| shard.shard));
        if row.client.is_empty() && !leaves {
            return Stage::NotStarted;
        }
        let in_place = |shard: &&ShardInfo| {
            !shard.replicas.is_empty()
                && !learner.shards.contains(&shard.shard)
                && is_same_set(&shard.target, &shard.replicas)
        };
        let affected = |shard: &&ShardInfo| self.0.contains(&shard.shard);
        let moved = view.shards.iter().filter(affected).filter(in_place).count();
        let unknown = view.shards.iter().any(|shard| shard.replicas.is_empty());
        let arrived = row.standing == standing;
        if moved == self.0.len() && !unknown && arrived { Stage::Done } else { Stage::Moved(moved) }
    }
}

/// A node without a session may lack a member because it has never learnt of it. The removed node
/// itself has no session either, and behind a forwarded port it may be the only one that replies.
fn knows_removal(view: &View, node: u64) -> bool {
    let knows_members = view.members.iter().all(|member| member.standing != "unknown");
    view.has_session || (view.source == node && knows_members)
}

/// Returns whether the reply of MEMBERS shows that the cluster has stored the change.
fn is_decided(row: &Member, standing: &str) -> bool {
    let on_its_way = standing == "gone" && matches!(&row.standing[..], "leaving" | "closing");
    row.standing == standing || on_its_way
}

async fn observe(
    cluster: &mut Cluster,
    planned: &PlannedChange,
    node: u64,
) -> Result<(View, Learner), Error> {
    if planned.leaves() {
        // A replica is removed only when its successor votes.
        return Ok((cluster.view(Some(node)).await?, Learner::default()));
    }
    let (view, contacts) = cluster.contacts().await?;
    if !contacts.first.identity.status.has_session {
        // A new node does not know yet which replicas it gets.
        return Err(Error::Unreachable(format!("{} is not connected to a majority", contacts.first.address)));
    }
    let learner = Learner::read(&view, &Survey::take(contacts).await, node);
    Ok((view, learner))
}

/// A node that is dead can be drained or removed, but not added.
async fn is_confirmed(cluster: &Cluster, planned: &PlannedChange, node: u64) -> bool {
    planned.leaves() || presence::confirm(cluster, &[node].into(), Presence::is_ready).await
}

async fn watch(cluster: &mut Cluster, screen: &Screen, planned: &PlannedChange, node: u64) {
    let mut affected = AffectedShards::default();
    let mut slow_moves = SlowMoves::predicting(planned.misfit_cure(node));
    let mut last_line = String::new();
    let mut report = |text: String, moved: usize, of: usize, done: bool| {
        let progress = json!({ "node": node, "moved": moved, "of": of, "done": done }).to_string();
        let line = if screen.is_json() { progress } else { format!("node {node}: {text}") };
        if last_line != line {
            screen.line(&line);
            last_line = line;
        }
    };
    let mut last_progress = None;
    loop {
        let observed = observe(cluster, planned, node).await;
        let stage =
            observed.as_ref().map(|(view, learner)| affected.stage(view, learner, node, planned.standing));
        let of = affected.0.len();
        match stage {
            Err(error) => report(format!("waiting for a node that replies ({error})"), 0, of, false),
            Ok(Stage::Undecided) => {}
            Ok(Stage::NotStarted) => {
                report(
                    "waiting for the node; start it with --join and an empty data directory".to_owned(),
                    0,
                    of,
                    false,
                );
            }
            Ok(Stage::Moved(moved)) => report(format!("{moved} of {of} shards moved"), moved, of, false),
            Ok(Stage::Done) if !is_confirmed(cluster, planned, node).await => {
                report("waiting for the node to answer".to_owned(), 0, of, false);
            }
            Ok(Stage::Done) => {
                report(format!("{of} of {of} shards moved"), of, of, true);
                if !screen.is_json() {
                    planned.print_end(screen, node, of);
                }
                return;
            }
        }
        let progress = observed.ok().and_then(|(_, learner)| learner.progress);
        if let Some(line) = &progress
            && progress != last_progress
            && !screen.is_json()
        {
            screen.note(line);
        }
        last_progress = progress;
        slow_moves.explain(cluster, screen).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(standing: &str, client: &str, shards: &[(&[u64], &[u64])]) -> View {
        let member = |node, standing: &str, client: &str| Member {
            node,
            client: client.to_owned(),
            peer: String::new(),
            standing: standing.to_owned(),
            leads: 0,
        };
        let shard = |(number, (replicas, target)): (u64, &(&[u64], &[u64]))| ShardInfo {
            shard: number,
            leader: None,
            replicas: replicas.to_vec(),
            target: target.to_vec(),
        };
        View {
            cluster: String::new(),
            source: 1,
            has_session: true,
            placement: crate::placement::Placement::default(),
            members: vec![member(1, "active", "a:1"), member(4, standing, client)],
            shards: (1..).zip(shards).map(shard).collect(),
        }
    }

    #[test]
    fn an_added_node_is_complete_when_all_its_replicas_are_in_place() {
        let mut affected = AffectedShards::default();
        let mut stage = |standing, client, shards: &[(&[u64], &[u64])]| {
            affected.stage(&view(standing, client, shards), &Learner::default(), 4, "active")
        };
        assert_eq!(stage("gone", "", &[]), Stage::Undecided, "an old view");
        let before: &[(&[u64], &[u64])] = &[(&[1, 2, 3], &[1, 2, 4]), (&[1, 2, 3], &[3, 2, 1])];
        assert_eq!(stage("active", "", before), Stage::NotStarted);
        assert_eq!(stage("active", "d:1", before), Stage::Moved(0));
        assert_eq!(stage("active", "d:1", &[(&[1, 2, 3, 4], &[1, 2, 4]), before[1]]), Stage::Moved(0));
        assert_eq!(stage("active", "d:1", &[(&[4, 1, 2], &[1, 2, 4]), (&[], &[3, 2, 1])]), Stage::Moved(1));
        assert_eq!(stage("active", "d:1", &[(&[4, 1, 2], &[1, 2, 4]), before[1]]), Stage::Done);
    }

    #[test]
    fn a_removal_is_complete_when_the_node_is_gone() {
        let mut affected = AffectedShards::default();
        let mut stage = |standing, shards: &[(&[u64], &[u64])]| {
            affected.stage(&view(standing, "d:1", shards), &Learner::default(), 4, "gone")
        };
        let here: (&[u64], &[u64]) = (&[1, 2, 4], &[1, 2, 3]);
        let away: (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 3]);
        assert_eq!(stage("active", &[here, here, away]), Stage::Undecided);
        assert_eq!(stage("leaving", &[here, here, away]), Stage::Moved(0));
        assert_eq!(stage("leaving", &[here, away, away]), Stage::Moved(1));
        assert_eq!(stage("leaving", &[away, away, away]), Stage::Moved(2));
        assert_eq!(
            stage("closing", &[away, away, away]),
            Stage::Moved(2),
            "the lease of its session has not ended"
        );
        assert_eq!(stage("gone", &[away, away, away]), Stage::Done);
    }

    #[test]
    fn a_node_that_has_never_known_a_member_does_not_confirm_its_removal() {
        let stage = |source, standing| {
            let view = View { source, has_session: false, ..view(standing, "d:1", &[]) };
            AffectedShards::default().stage(&view, &Learner::default(), 9, "gone")
        };
        assert_eq!(stage(1, "active"), Stage::Undecided);
        assert_eq!(stage(9, "unknown"), Stage::Undecided);
        assert_eq!(stage(9, "active"), Stage::Done);
    }

    #[test]
    fn repeated_changes_and_missing_redundancy_are_detected() {
        let planned = |standing| PlannedChange {
            words: Vec::new(),
            node: "4".to_owned(),
            wait: false,
            standing,
            done: "",
        };
        let old = |standing, wanted| planned(wanted).was_decided(&view(standing, "d:1", &[]), 4);
        assert!(old("active", "active") && old("draining", "draining") && old("closing", "gone"));
        assert!(!old("draining", "active") && !old("active", "draining") && !old("active", "gone"));
        assert!(
            planned("gone").was_decided(&view("active", "", &[]), 9),
            "MEMBERS does not show removed nodes"
        );
        assert!(!planned("active").was_decided(&view("active", "", &[]), 9));
        // In this view, the nodes 1 and 4 are active.
        let redundancy_warning =
            |wanted, node| planned(wanted).redundancy_warning(&view("active", "d:1", &[]), node);
        assert!(
            redundancy_warning("draining", 4).is_some_and(|text| text.starts_with("1 active node is left"))
        );
        assert!(
            redundancy_warning("gone", 9).is_some_and(|text| text.starts_with("2 active nodes are left"))
        );
        assert_eq!(redundancy_warning("active", 4), None);
    }
}
