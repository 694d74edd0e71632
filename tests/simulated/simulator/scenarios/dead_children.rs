//! QREMOVE DEADCHILDREN meets a random family of running, dead and finished jobs, perhaps during a
//! failover. Exactly the jobs below a finished one stay, and they show if their parents are gone.

use quorate_protocol::reply::Reply;

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::replies::{field, number};

pub(super) const PROPERTY: &str = "DEADCHILDREN removes open and dead children";

const JOBS: usize = 12;

#[derive(Debug)]
struct Job {
    id: u64,
    /// Its position in the family. The first job has none.
    parent: Option<usize>,
    is_finished: bool,
    is_below_finished: bool,
}

impl Job {
    fn stays(&self) -> bool {
        self.is_below_finished && !self.is_finished
    }
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    cluster.ask("QSET t HISTORY 100 3600000")?;
    let family = start_family(cluster)?;
    for job in &family {
        if job.is_finished {
            cluster.ask(&format!("ACK t {}@1", job.id))?;
        } else if cluster.rng.chance(500) {
            cluster.ask(&format!("NACK t {}@1 DEAD", job.id))?;
        }
    }
    let line = format!("QREMOVE t {} DEADCHILDREN", family[0].id);
    if cluster.rng.chance(300) {
        cluster.lose_reply("t", &line)?;
        cluster.ask(&line)?;
    } else {
        let removed = family.iter().filter(|job| !job.is_finished && !job.stays()).count();
        cluster.expect(&line, &Reply::int(removed as u64))?;
    }
    let replies = cluster.pipeline(family.iter().map(|job| format!("QGET t {}", job.id)).collect())?;
    for (job, reply) in family.iter().zip(replies) {
        let is_orphan = job.stays() && job.parent.is_some_and(|parent| !family[parent].stays());
        let exists = reply != Reply::Nil;
        if exists != job.stays() || number(field(&reply, "parent_gone")) != u64::from(is_orphan) {
            return Err(format!("QGET gets {reply:?} for job {} of {family:?}", job.id));
        }
    }
    Ok(())
}

fn start_family(cluster: &mut Cluster) -> Result<Vec<Job>, String> {
    let mut family: Vec<Job> = Vec::new();
    for position in 0..JOBS {
        let parent = (position > 0).then(|| cluster.rng.index(position));
        let above = parent.map(|parent| &family[parent]);
        let option = above.map_or("NAME".into(), |above| format!("PARENT t {}@1", above.id));
        let id = number(&cluster.ask(&format!("PUB t m {option} job{position}"))?);
        cluster.next_delivery("t", 1000)?.ok_or("a job is not delivered")?;
        let is_finished = parent.is_some() && cluster.rng.chance(250);
        let is_below_finished = above.is_some_and(|above| above.is_finished || above.is_below_finished);
        family.push(Job { id, parent, is_finished, is_below_finished });
    }
    Ok(family)
}
