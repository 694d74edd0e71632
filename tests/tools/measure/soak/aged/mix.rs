//! Writes each kind of state that takes memory, with random names and mixed sizes.

use quorate_harness::resp::Value;
use quorate_harness::rng::Rng;

use super::backlog::{ORDERS, filler, topic};
use super::plan::Kind;
use super::session::{Session, Words, error_of, field, words};

pub(super) const NAMES: &str = "names";
pub(super) const TENANTS: &str = "tenants";
pub(super) const SLEEPERS: &str = "sleepers";
pub(super) const FAILING: &str = "failing";
pub(super) const DEAD_LETTERS: &str = "failing.dlq";
pub(super) const FINISHED: &str = "finished";
pub(super) const WEEK_MS: &str = "604800000";
const BATCH_ITEMS: usize = 400;

/// A read, and the reply that it must get from now on. For a job or an event, it is one field.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) read: Words,
    pub(super) reply: Value,
}

impl Sample {
    pub(super) fn matches(&self, reply: &Value) -> bool {
        match (&self.read[0][..], reply.elements()) {
            (b"QGET", _) => field(reply, "unread") == Some(&self.reply),
            // The event may have given way to other data.
            (b"QHISTORY", [_, events]) => {
                events.elements().iter().all(|event| field(event, "result") == Some(&self.reply))
            }
            _ => *reply == self.reply,
        }
    }
}

/// What a batch has stored.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// An estimate of its memory, by the figures of the manual.
    pub(super) memory_bytes: u64,
    pub(super) sample: Option<Sample>,
    /// The first error.
    pub(super) refusal: Option<String>,
}

/// Returns the commands that set up the topics of a shard.
pub(super) fn settings(shard: u16, shards: u16) -> Vec<Words> {
    let topic = |name| topic(name, shard, shards);
    vec![
        words!["QSET", topic(NAMES), "DEDUP", WEEK_MS],
        // Without a group, each job ends at once, and only its name stays.
        words!["GROUPDEL", topic(NAMES), "default"],
        words!["QSET", topic(TENANTS), "TENANT", "*", "MAXLEASED", "10"],
        words!["QSET", topic(FINISHED), "HISTORY", "60000000", WEEK_MS],
        words!["QSET", topic(ORDERS), "HISTORY", "60000000", WEEK_MS],
    ]
}

pub(super) struct Writer<'a> {
    pub(super) session: &'a mut Session,
    pub(super) rng: &'a mut Rng,
    pub(super) shard: u16,
    pub(super) shards: u16,
    pub(super) batch: Batch,
}

impl Writer<'_> {
    pub(super) fn write(mut self, kind: Kind) -> Batch {
        match kind {
            Kind::Keys => self.keys(),
            Kind::Hashes => self.hashes(),
            Kind::Locks => self.locks(),
            Kind::Names => self.names(),
            Kind::Tenants => self.tenants(),
            Kind::SleepingJobs => self.sleeping_jobs(),
            Kind::DeadLetters => self.dead_letters(),
            Kind::Events => self.events(),
        }
        self.batch
    }

    fn name(&mut self) -> String {
        let mut name = format!("{:016x}{:016x}{:016x}", self.rng.draw(), self.rng.draw(), self.rng.draw());
        name.truncate(16 + self.rng.index(33));
        name
    }

    /// Returns up to 2^`bits` bytes. Each order of magnitude is equally likely.
    fn value(&mut self, bits: u64) -> &'static [u8] {
        let bytes_max = 1 << self.rng.between(3..bits + 1);
        filler(self.rng.draw(), 1 + self.rng.index(bytes_max))
    }

    fn topic(&self, name: &str) -> String {
        topic(name, self.shard, self.shards)
    }

    /// Sends commands, and counts `memory_bytes` of each that succeeds. Returns the first reply,
    /// unless it is an error.
    fn send(&mut self, commands: &[Words], memory_bytes: impl Fn(&Words) -> usize) -> Option<Value> {
        let replies = self.session.send(commands);
        for (command, reply) in commands.iter().zip(&replies) {
            match error_of(reply) {
                Some(error) => drop(self.batch.refusal.get_or_insert_with(|| error.to_owned())),
                None => self.batch.memory_bytes += memory_bytes(command) as u64,
            }
        }
        replies.into_iter().next().filter(|reply| error_of(reply).is_none())
    }

    fn keys(&mut self) {
        let set = |_| {
            let mut set = words!["SET", self.name(), self.value(13)];
            if self.rng.chance(300) {
                set.extend(words!["PX", WEEK_MS]);
            }
            set
        };
        let sets = Vec::from_iter((0..BATCH_ITEMS).map(set));
        self.batch.sample = self
            .send(&sets, |set| 140 + size(set) * 11 / 10)
            .map(|_| Sample { read: words!["GET", sets[0][1]], reply: Value::Bulk(sets[0][2].clone()) });
    }

    fn hashes(&mut self) {
        let set = |_| {
            let mut set = words!["HSET", self.name()];
            for _ in 0..1 << self.rng.below(9) {
                set.extend(words![self.name(), self.value(8)]);
            }
            set
        };
        let sets = Vec::from_iter((0..BATCH_ITEMS / 10).map(set));
        self.batch.sample = self.send(&sets, |set| 140 + 5 * set.len() + size(set) * 11 / 10).map(|_| {
            Sample { read: words!["HGET", sets[0][1], sets[0][2]], reply: Value::Bulk(sets[0][3].clone()) }
        });
    }

    /// Locks have no sample, because a restore releases them.
    fn locks(&mut self) {
        let lock = |_| words!["LOCK", self.name(), "OWNER", self.name(), "TTL", WEEK_MS];
        let locks = Vec::from_iter((0..BATCH_ITEMS).map(lock));
        self.send(&locks, |_| 600);
    }

    fn names(&mut self) {
        let topic = self.topic(NAMES);
        let jobs = Vec::from_iter((0..BATCH_ITEMS).map(|_| words!["PUB", topic, "job", "NAME", self.name()]));
        let first_id = self.send(&jobs, |_| 75);
        self.batch.sample = first_id.map(|reply| Sample { read: words!["QFIND", topic, jobs[0][4]], reply });
    }

    fn tenants(&mut self) {
        let topic = self.topic(TENANTS);
        let job = |_| {
            // A few tenants have many jobs, and many have few.
            let tenants = 1 << self.rng.below(14);
            let tenant = format!("{:x}", Rng::new(self.rng.below(tenants), 0).draw());
            let mut job = words!["PUB", topic, self.value(10), "TENANT", tenant];
            job.extend(match self.rng.below(4) {
                0 => words!["KEY", self.name()],
                1 => words!["DELAY", WEEK_MS],
                2 => words!["UNIQUE", self.name()],
                _ => words!["PRIORITY", self.rng.below(10).to_string()],
            });
            job
        };
        let jobs = Vec::from_iter((0..BATCH_ITEMS).map(job));
        self.send(&jobs, |_| 550);
    }

    /// Publishes jobs and fetches them. Returns `id@attempt` of each.
    fn begin_jobs(&mut self, topic: &str) -> Vec<String> {
        let jobs = Vec::from_iter((0..BATCH_ITEMS).map(|_| words!["PUB", topic, self.value(10)]));
        self.send(&jobs, |_| 0);
        let fetched = self.session.fetch(topic, BATCH_ITEMS).unwrap_or_default();
        fetched.into_iter().map(|(delivery, _)| delivery).collect()
    }

    fn sleeping_jobs(&mut self) {
        let topic = self.topic(SLEEPERS);
        let mut commands = Vec::new();
        let deliveries = self.begin_jobs(&topic);
        self.inboxes(&topic, &deliveries[..deliveries.len() / 4]);
        for delivery in deliveries {
            for _ in 0..self.rng.below(4) {
                commands.push(words!["QSTEP", topic, delivery, self.name(), self.value(10)]);
            }
            commands.push(words!["QWAIT", topic, delivery, "SLEEP", "pause", WEEK_MS]);
        }
        self.send(&commands, |command| 300 + size(command));
        if self.batch.refusal.is_some() {
            self.batch.sample = None;
        }
    }

    /// Each job gets two messages, and receives one.
    fn inboxes(&mut self, topic: &str, deliveries: &[String]) {
        let mut commands = Vec::new();
        for delivery in deliveries {
            for _ in 0..2 {
                commands.push(words![
                    "QSIGNAL",
                    topic,
                    id_of(delivery),
                    self.name(),
                    self.value(10),
                    "INBOX"
                ]);
            }
            commands.push(words!["QWAIT", topic, delivery, "INBOX", self.name(), "TIMEOUT", "0"]);
        }
        self.send(&commands, |command| 170 + size(command));
        // A job whose later QWAIT SLEEP is refused comes again, and gets more messages.
        let first = deliveries.first().filter(|delivery| delivery.ends_with("@1"));
        self.batch.sample = first
            .map(|delivery| Sample { read: words!["QGET", topic, id_of(delivery)], reply: Value::Int(1) });
    }

    fn dead_letters(&mut self) {
        let topic = self.topic(FAILING);
        let deliveries = self.begin_jobs(&topic);
        let nack = |delivery| words!["NACK", topic, delivery, "DEAD", "REASON", self.value(8)];
        let nacks = Vec::from_iter(deliveries.into_iter().map(nack));
        self.send(&nacks, |_| 350);
    }

    fn events(&mut self) {
        let topic = self.topic(FINISHED);
        let deliveries = self.begin_jobs(&topic);
        let mut acks = Vec::from_iter(deliveries.iter().map(|delivery| words!["ACK", topic, delivery]));
        acks.iter_mut().for_each(|ack| ack.extend(words!["RESULT", self.value(8), "HISTORY"]));
        self.batch.sample =
            self.send(&acks, |_| 90).filter(|reply| *reply == Value::Int(1)).map(|_| Sample {
                read: words!["QHISTORY", topic, "JOB", id_of(&deliveries[0]), "OUTCOME", "done"],
                reply: Value::Bulk(acks[0][4].clone()),
            });
    }
}

fn id_of(delivery: &str) -> &str {
    delivery.split_once('@').map_or(delivery, |(id, _)| id)
}

fn size(command: &Words) -> usize {
    command.iter().map(Vec::len).sum()
}
