//! REDRIVE meets a random family of jobs. It leaves exactly the dead children below a job that was
//! cancelled, or that has gone on after their failure. QRETRY still runs each of them. Meanwhile a
//! reply gets lost, and all nodes restart.

use quorate_protocol::reply::Reply;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{field, number};

pub(crate) const PROPERTY: &str = "REDRIVE leaves exactly the abandoned children";

const JOBS: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Runs,
    Dies,
    Completes,
    IsRemoved,
}

/// What the parent does about a dead child.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Reaction {
    None,
    Joins,
    StoresFailure,
}

#[derive(Debug)]
struct Job {
    id: u64,
    /// Its position in the family.
    parent: Option<usize>,
    fate: Fate,
    reaction: Reaction,
}

/// Children end before their parents. So only a child that stays links its own ones to the rest.
fn is_abandoned(family: &[Job], job: &Job) -> bool {
    let Some(parent) = job.parent.map(|parent| &family[parent]) else { return false };
    job.reaction == Reaction::StoresFailure
        || match parent.fate {
            Fate::IsRemoved => true,
            Fate::Completes => job.reaction == Reaction::Joins,
            Fate::Runs => job.reaction == Reaction::Joins || is_abandoned(family, parent),
            Fate::Dies => is_abandoned(family, parent),
        }
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    let family = start_family(cluster)?;
    let faulty_job = cluster.rng.index(JOBS);
    for (position, job) in family.iter().enumerate().rev() {
        end_job(cluster, &family, position, position == faulty_job)
            .map_err(|why| format!("{job:?}: {why}"))?;
    }
    if cluster.rng.chance(500) {
        cluster.restart_all(0)?;
    }
    cluster.ask("REDRIVE t.dlq")?;
    for job in family.iter().filter(|job| job.fate == Fate::Dies) {
        let reply = cluster.ask(&format!("QGET t {}", job.id))?;
        let expected = if is_abandoned(&family, job) { "dead" } else { "ready" };
        if *field(&reply, "state") != Reply::text(expected) {
            return Err(format!("job {} must be {expected}, but is {reply:?}, in {family:?}", job.id));
        }
    }
    for job in family.iter().filter(|job| job.fate == Fate::Dies && is_abandoned(&family, job)) {
        cluster.expect(&format!("QRETRY t {}", job.id), &Reply::Int(1))?;
    }
    Ok(())
}

fn start_family(cluster: &mut Cluster) -> Result<Vec<Job>, String> {
    let mut family: Vec<Job> = Vec::new();
    for position in 0..JOBS {
        let parent = (position > 0 && cluster.rng.chance(900)).then(|| cluster.rng.index(position));
        let option = parent.map_or("NAME".into(), |parent| format!("PARENT t {}@1", family[parent].id));
        let id = number(&cluster.ask(&format!("PUB t m {option} job{position}"))?);
        cluster.next_delivery("t", 1000)?.ok_or("a job is not delivered")?;
        let fates = [Fate::Runs, Fate::Completes, Fate::IsRemoved, Fate::Dies, Fate::Dies, Fate::Dies];
        let fate = fates[cluster.rng.index(fates.len())];
        let reactions = if fate == Fate::Dies && parent.is_some() { 3 } else { 1 };
        let reaction =
            [Reaction::None, Reaction::Joins, Reaction::StoresFailure][cluster.rng.index(reactions)];
        family.push(Job { id, parent, fate, reaction });
    }
    Ok(family)
}

fn end_job(cluster: &mut Cluster, family: &[Job], position: usize, loses_reply: bool) -> CheckResult {
    let Job { id, parent, fate, reaction } = family[position];
    let mut lines = match fate {
        Fate::Runs => vec![],
        Fate::Dies => vec![format!("NACK t {id}@1 DEAD")],
        Fate::Completes => vec![format!("ACK t {id}@1")],
        Fate::IsRemoved if cluster.rng.chance(500) => vec![format!("QREMOVE t {id}")],
        Fate::IsRemoved => vec![format!("NACK t {id}@1 DEAD"), format!("QREMOVE t {id}")],
    };
    let parent = parent.map_or(0, |parent| family[parent].id);
    match reaction {
        Reaction::None => {}
        Reaction::Joins => lines.push(format!("QWAIT t {parent}@1 CHILDREN job{position}")),
        Reaction::StoresFailure => lines.push(format!("QSTEP t {parent}@1 job{position} error:")),
    }
    if let Some(line) = lines.first().filter(|_| loses_reply) {
        cluster.lose_reply("t", line)?;
    }
    lines.iter().try_for_each(|line| cluster.ask(line).map(drop))
}
