//! What happens in one group does not change another. Two shards get the same jobs and the same
//! commands for one group. In one of them a second group is busy, and in the other it is idle. The
//! first group must not see a difference.
//!
//! The jobs have no UNIQUE text and the topic no MAXLEN, because these cover all groups by design.

use quorate_engine::deliberate_bugs::Bug;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use crate::single_shard::{Choices, SingleShard, field, number};

const SETTINGS: [&str; 7] = [
    "QSET t MAXDELIVER 3 BACKOFF 50 400",
    "QSET t KEYLIMIT 2",
    "QSET t RATE 5 300",
    "QSET t MAXLEASED 4",
    "QSET t TENANT * MAXLEASED 2 RATE 3 200",
    "QSET t LEASE 200",
    "QSET t HISTORY 50 9000",
];
/// In these commands, NAME is the group, JOB one of its deliveries, and FIRST the first ID of any
/// job.
const OF_ANY_GROUP: [&str; 14] = [
    "FETCH t GROUP NAME FULL",
    "FETCH t GROUP NAME COUNT 3 LEASE 900 FULL",
    "FETCH t GROUP NAME COUNT 2 LEASE 100 FULL",
    "ACK t JOB GROUP NAME",
    "NACK t JOB GROUP NAME BACKOFF REASON why FULL",
    "NACK t JOB GROUP NAME KEEP DELAY 200 FULL",
    "NACK t JOB GROUP NAME DEAD",
    "EXTEND t JOB GROUP NAME LEASE 700",
    "QRETRY t.dlq LETTER",
    "QRETRY t FIRST GROUP NAME CHILDREN",
    "QREMOVE t.dlq LETTER",
    "QPAUSE t GROUP NAME",
    "QRESUME t GROUP NAME",
    "QRESUME t GROUP NAME",
];
const OF_DEFAULT_GROUP: [&str; 8] = [
    "QSTEP t JOB s v",
    "QWAIT t JOB SLEEP z 400",
    "QWAIT t JOB SIGNAL s TIMEOUT 900",
    "PUB CHILD_TOPIC child TTL 300 PARENT t JOB c",
    "QWAIT t JOB CHILDREN c",
    "ACK t JOB RESULT r",
    "QSIGNAL t FIRST s v",
    "QSTEPS t FIRST",
];

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

fn row_of<'a>(reply: &'a Reply, group: &str) -> &'a Reply {
    let name = Reply::text(group.to_owned());
    items(field(reply, "groups")).iter().find(|row| *field(row, "group") == name).unwrap_or(&Reply::Nil)
}

fn is_dead(row: &Reply) -> bool {
    *field(row, "state") == Reply::text("dead")
}

/// Leaves out what all groups share: ages are estimates, and dead letters get their IDs in turn.
fn comparable(reply: &Reply) -> Reply {
    let is_shared =
        |name: &Reply| *name == Reply::text("age") || (*name == Reply::text("id") && is_dead(reply));
    match reply {
        Reply::Array(items) => Reply::Array(items.iter().map(comparable).collect()),
        Reply::Map(fields) => {
            Reply::Map(fields.iter().filter(|(name, _)| !is_shared(name)).cloned().collect())
        }
        other => other.clone(),
    }
}

/// The consumer of a group.
struct Consumer {
    group: &'static str,
    conn: u64,
    child_topic: &'static str,
    deliveries: Vec<String>,
}

impl Consumer {
    fn choose(&self, choices: &mut Choices) -> String {
        let has_steps = self.group == "default" && choices.below(3) == 0;
        let line = if has_steps { choices.pick(&OF_DEFAULT_GROUP) } else { choices.pick(&OF_ANY_GROUP) };
        let newest = Vec::from_iter(self.deliveries.iter().rev().take(3).map(String::as_str));
        let line = line.replace("NAME", self.group).replace("CHILD_TOPIC", self.child_topic);
        line.replace("JOB", choices.pick(&newest))
    }

    /// LETTER is the dead letter of this group with the first ID `first`.
    fn send(&self, shard: &mut SingleShard, line: &str, first: u64) -> Reply {
        let job = shard.read(&format!("QGET t {first}"));
        let letter = Some(row_of(&job, self.group))
            .filter(|row| is_dead(row))
            .map_or(1, |row| number(field(row, "id")));
        shard.send(
            self.conn,
            &line.replace("FIRST", &first.to_string()).replace("LETTER", &letter.to_string()),
        )
    }

    fn note(&mut self, line: &str, reply: &Reply) {
        for delivery in items(reply).iter().filter(|_| line.starts_with("FETCH")) {
            let [id, attempt] = ["id", "attempt"].map(|name| number(field(delivery, name)));
            self.deliveries.push(format!("{id}@{attempt}"));
        }
    }

    fn disconnect(&mut self, shards: &mut [SingleShard]) {
        for shard in shards {
            shard.apply(0, 0, Work::CloseConn(shard.conn(self.conn)));
        }
        self.conn += 1;
    }
}

/// Two shards with the same groups and random settings.
fn twins(choices: &mut Choices, has_mixed_ttls: bool, bug: Option<Bug>) -> [SingleShard; 2] {
    let mut shards = [SingleShard::new(bug), SingleShard::new(bug)];
    let mut settings = Vec::from_iter(SETTINGS.into_iter().filter(|_| choices.below(2) == 0));
    settings.extend((!has_mixed_ttls && choices.below(2) == 0).then_some("QSET t ONEXPIRY DEAD"));
    for line in ["GROUPADD t g"].iter().chain(&settings) {
        for shard in &mut shards {
            shard.send(0, line);
        }
    }
    shards
}

fn job_options(choices: &mut Choices, has_mixed_ttls: bool) -> (&'static str, &'static str) {
    let order = choices.pick(&["", "", " KEY k", " KEY k TENANT a", " TENANT b", " PRIORITY 7", " DELAY 90"]);
    let may_differ = has_mixed_ttls || !order.is_empty();
    (order, if may_differ { choices.pick(&["", " TTL 100", " TTL 600"]) } else { " TTL 300" })
}

fn check(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut choices = Choices::new(seed);
    let (own, other) = choices.pick(&[("default", "g"), ("g", "default")]);
    let consumer =
        |group, conn, child_topic| Consumer { group, conn, child_topic, deliveries: vec!["1@1".into()] };
    let (mut observed, mut busy) = (consumer(own, 1, "t"), consumer(other, 1000, "children"));
    // A group may list an expired plain job that stands behind a live one, while another group
    // keeps it. With mixed TTLs, only the deliveries and their answers must therefore be equal.
    let has_mixed_ttls = seed.is_multiple_of(4);
    let mut shards = twins(&mut choices, has_mixed_ttls, bug);
    // After an early retry, a TTL begins exactly when the delay ends, and not with the next entry.
    let (mut jobs, mut delayed_with_ttl) = (vec![1], Vec::new());
    for step in 0..200 {
        let require = |what: &str, [idle, beside_busy]: [Reply; 2]| {
            let why = || format!("seed {seed}, step {step}: {what} for {own} is {idle:?} or {beside_busy:?}");
            (comparable(&idle) == comparable(&beside_busy)).then_some(()).ok_or_else(why)
        };
        let first = choices.pick(&jobs[jobs.len().saturating_sub(8)..]);
        match choices.below(40) {
            0..7 => {
                let (order, ttl) = job_options(&mut choices, has_mixed_ttls);
                let ids = shards.each_mut().map(|shard| shard.send(0, &format!("PUB t job{order}{ttl}")));
                jobs.push(number(&ids[0]));
                delayed_with_ttl
                    .extend(jobs.last().copied().filter(|_| order.contains("DELAY") && !ttl.is_empty()));
            }
            7..12 => {
                let ms = choices.pick(&[20, 110, 250]);
                for shard in &mut shards {
                    shard.next_entry(ms);
                }
            }
            12..23 => {
                let line = observed.choose(&mut choices);
                let replies = shards.each_mut().map(|shard| observed.send(shard, &line, first));
                observed.note(&line, &replies[0]);
                if !(has_mixed_ttls && line.contains("FIRST")) {
                    require(&line, replies)?;
                }
            }
            23 => observed.disconnect(&mut shards),
            24 => busy.disconnect(&mut shards[1..]),
            25 if step % 4 == 0 => {
                for line in [format!("GROUPDEL t {other}"), format!("GROUPADD t {other} FROM START")] {
                    shards[0].next_entry(0);
                    shards[1].send(0, &line);
                }
            }
            _ => {
                let line = busy.choose(&mut choices);
                if line.starts_with("QRETRY t FIRST") && delayed_with_ttl.contains(&first) {
                    continue;
                }
                shards[0].next_entry(0);
                let reply = busy.send(&mut shards[1], &line, first);
                busy.note(&line, &reply);
            }
        }
        for shard in &mut shards {
            shard.next_entry(0);
        }
        for line in ["QINFO t".to_owned(), format!("QGET t {first}")].iter().filter(|_| !has_mixed_ttls) {
            require(line, shards.each_ref().map(|shard| row_of(&shard.read(line), own).clone()))?;
        }
    }
    Ok(())
}

/// `QUORATE_SEEDS=1000..9000` chooses other seeds.
#[test]
fn a_group_sees_nothing_of_the_work_of_another() {
    let text = std::env::var("QUORATE_SEEDS").unwrap_or_else(|_| "0..100".into());
    let (from, to) = text.split_once("..").expect("QUORATE_SEEDS has the form 0..100");
    for seed in from.parse().unwrap()..to.parse().unwrap() {
        assert_eq!(check(seed, None), Ok(()));
    }
}

#[test]
fn a_shared_ttl_is_found() {
    let seed = (0..20).find(|seed| check(*seed, Some(Bug::GroupsShareTtl)).is_err());
    assert_eq!(seed.map(|seed| check(seed, None)), Some(Ok(())));
}

#[test]
fn a_retry_in_other_groups_is_found() {
    let seed = (0..100).find(|seed| check(*seed, Some(Bug::RetryIgnoresGroup)).is_err());
    assert_eq!(seed.map(|seed| check(seed, None)), Some(Ok(())));
}

#[test]
fn an_early_retry_in_one_group_does_not_let_the_job_expire_in_another() {
    let mut shard = SingleShard::new(None);
    shard.send(1, "GROUPADD t default");
    shard.send(1, "GROUPADD t g");
    let id = number(&shard.send(1, "PUB t job DELAY 1000 TTL 100"));
    assert_eq!(shard.send(1, &format!("QRETRY t {id} GROUP g")), Reply::Int(1));
    for ms in [500, 550] {
        shard.next_entry(ms);
    }
    assert_eq!(items(&shard.send(1, "FETCH t")).len(), 1);
}

#[test]
fn a_step_ends_the_ttl_only_in_its_own_group() {
    let mut shard = SingleShard::new(None);
    shard.send(1, "GROUPADD t g");
    let [lasting, id] = ["PUB t lasting", "PUB t brief TTL 100"].map(|line| number(&shard.send(1, line)));
    for line in
        ["FETCH t COUNT 2".to_owned(), format!("ACK t {lasting}"), format!("QWAIT t {id}@1 SLEEP z 500")]
    {
        shard.send(1, &line);
    }
    shard.next_entry(600);
    assert_eq!(number(&items(&items(&shard.send(1, "FETCH t"))[0])[0]), id);
    // `g` has not come to the expired job, which must not stay for it.
    assert_eq!(shard.send(1, &format!("ACK t {id}@2")), Reply::Int(1));
    shard.next_entry(0);
    assert_eq!(shard.read(&format!("QGET t {id}")), Reply::Nil);
    assert_eq!(items(&shard.send(1, "FETCH t GROUP g COUNT 2")).len(), 1);
}
