//! The order of a text connection during outages (docs/reference/order.md).
//!
//! One client sends random pipelines. Each write appends its number to the key of its shard, so the
//! final values show what took effect, and in which order. An observer on each node receives the
//! messages and reads the keys.
//!
//! FETCH ties the connection to the session of its node. If the node loses this session, it closes
//! the connection, and the commands without a reply are in doubt. No other connection may close.

use quorate_engine::deliberate_bugs::Bug;
use quorate_harness::resp::{Value, encode};
use quorate_protocol::limits::SESSION_LEASE;
use quorate_thread_cluster::Client;

use crate::seeded::{Run, SHARDS, is_refusal, numbers, seeds};

const RUN_US: u64 = 4_000_000;
const LONG_OUTAGE_US: u64 = 1000 * SESSION_LEASE + 2_000_000;
/// The error with which a node closes a connection that has sent FETCH.
const SESSION_LOST: &str = "the node lost its session";
/// Stands for the replies that a closed connection has not received.
const CLOSED: &str = "-INDOUBT the connection was closed";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Append,
    /// Appends, and perhaps publishes.
    Exec,
    Get,
    /// Any other command to the shard.
    Other,
    Publish,
    Echo,
    /// Its reply is not checked.
    Local,
}

#[derive(Debug)]
struct Command {
    kind: Kind,
    shard: usize,
    line: String,
    /// The position of its end in the input of its pipeline.
    end: usize,
    /// The number of the first command of its pipeline.
    first: usize,
    reply: String,
    /// The number of commands that the node had received when it replied.
    received: usize,
}

impl Command {
    fn has_shard(&self) -> bool {
        self.is_write() || matches!(self.kind, Kind::Get | Kind::Other)
    }

    fn is_write(&self) -> bool {
        matches!(self.kind, Kind::Append | Kind::Exec)
    }

    fn has_failed(&self) -> bool {
        self.reply.starts_with('-') || self.kind == Kind::Exec && self.reply == "nil"
    }
}

struct Observer {
    subscriber: Client,
    readers: Vec<Reader>,
    messages: Vec<usize>,
}

/// Reads the key of one shard.
struct Reader {
    client: Client,
    /// `History::seen` when the unanswered read was sent.
    seen: Option<usize>,
}

#[derive(Default)]
struct History {
    keys: Vec<String>,
    has_busy_leaders: bool,
    /// The number of the first command of the present connection.
    connected_at: usize,
    commands: Vec<Command>,
    /// The last PUBLISH or EXEC whose effect an observer has seen.
    seen: usize,
    /// For each read of an observer: `seen` before it, the shard, and the last write in the value.
    reads: Vec<(usize, usize, Option<usize>)>,
}

impl Observer {
    fn new(run: &mut Run, node: u64) -> Self {
        let subscriber = run.cluster.connect(node);
        run.cluster.ask(subscriber, "SUBSCRIBE changes");
        let readers = (0..SHARDS).map(|_| Reader { client: run.cluster.connect(node), seen: None }).collect();
        Self { subscriber, readers, messages: Vec::new() }
    }

    fn observe(&mut self, run: &mut Run, history: &mut History) {
        while let Some(message) = run.cluster.try_read(self.subscriber) {
            let number = numbers(&message.elements()[2].text())[0];
            self.messages.push(number);
            history.seen = history.seen.max(number);
        }
        for (shard, reader) in self.readers.iter_mut().enumerate() {
            if let Some(reply) = run.cluster.try_read(reader.client)
                && let Some(seen) = reader.seen.take()
                && !matches!(reply, Value::Error(_))
            {
                let writes = numbers(&reply.text());
                history.reads.push((seen, shard, writes.last().copied()));
                let exec = writes.into_iter().rfind(|write| history.commands[*write].kind == Kind::Exec);
                history.seen = history.seen.max(exec.unwrap_or(0));
            }
            if reader.seen.is_none() && run.rng.chance(20) {
                // GETRANGE does not use the cache, so it delays no write.
                run.cluster.send(reader.client, &format!("GETRANGE {} 0 -1", history.keys[shard]));
                reader.seen = Some(history.seen);
            }
        }
    }
}

/// Returns a few commands, of which the first has the number `n`.
fn random_commands(run: &mut Run, key: &str, n: usize) -> Vec<(Kind, String)> {
    let local = |line: &str| (Kind::Local, line.to_owned());
    match run.rng.below(20) {
        0..7 => vec![(Kind::Append, format!("APPEND {key} {n},"))],
        7..11 => vec![(Kind::Get, format!("GET {key}")); run.rng.pick(&[1, 1, 2, 12])],
        11 => vec![(Kind::Get, format!("MGET {key}"))],
        12 => (0..10).map(|at| (Kind::Other, format!("GET {key}{}", n + at))).collect(),
        13 => vec![(Kind::Other, format!("WATCH {key}")), local("UNWATCH")],
        14 => {
            let lines = [
                "LOCKINFO _",
                "PURGE _",
                "FETCH _ BLOCK 5 DETACHED",
                "GETV _absent AFTER 0 WAIT 5",
                "GET _absent",
            ];
            vec![(Kind::Other, run.rng.pick(&lines).replace('_', key))]
        }
        15 => vec![(Kind::Echo, format!("ECHO {n}"))],
        16 => {
            let exec = n + 3;
            let second = if run.rng.chance(500) { &format!("PUBLISH changes {exec}") } else { "PING" };
            vec![
                local("MULTI"),
                local(&format!("APPEND {key} {exec},")),
                local(second),
                (Kind::Exec, "EXEC".into()),
            ]
        }
        _ => vec![(Kind::Publish, format!("PUBLISH changes {n}"))],
    }
}

impl History {
    /// Adds the commands of a pipeline, and returns its bytes.
    fn add_pipeline(&mut self, run: &mut Run) -> Vec<u8> {
        let (first, mut bytes) = (self.commands.len(), Vec::new());
        for _ in 0..run.rng.pick(&[1, 4, 15, 60]) {
            let shard = run.rng.index(self.keys.len());
            for (kind, line) in random_commands(run, &self.keys[shard], self.commands.len()) {
                bytes.extend(encode(line.split(' ')));
                let (end, reply) = (bytes.len(), String::new());
                self.commands.push(Command { kind, shard, line, end, first, reply, received: 0 });
            }
        }
        bytes
    }

    /// Runs a pipeline on a connection that has no unanswered command.
    fn run_pipeline(&mut self, run: &mut Run, client: Client, observers: &mut [Observer]) {
        let (first, until_us) = (self.commands.len(), run.cluster.now_us() + 60_000_000);
        let mut unsent = self.add_pipeline(run);
        let (bytes, mut answered) = (unsent.len(), first);
        while answered < self.commands.len() {
            assert!(run.cluster.now_us() < until_us, "no reply to {:?}", self.commands[answered]);
            run.send_some(client, &mut unsent);
            run.step();
            let received =
                first + self.commands[first..].partition_point(|one| one.end <= bytes - unsent.len());
            while let Some(reply) = run.cluster.try_read(client) {
                if reply.text().contains(SESSION_LOST) {
                    return self.close(run, client, answered, received);
                }
                let command = &mut self.commands[answered];
                (command.reply, command.received) = (reply.text(), received);
                answered += 1;
            }
            observers.iter_mut().for_each(|observer| observer.observe(run, self));
        }
    }

    /// Called when the node has announced that it closes the connection.
    fn close(&mut self, run: &mut Run, client: Client, answered: usize, received: usize) {
        let has_fetched =
            self.commands[self.connected_at..received].iter().any(|one| one.line.starts_with("FETCH"));
        assert!(has_fetched, "a connection without FETCH is closed at {:?}", self.commands.get(answered));
        self.commands.truncate(received.max(answered));
        self.commands[answered..].iter_mut().for_each(|command| command.reply = CLOSED.into());
        run.cluster
            .run_until("the end of the connection", |cluster| (!cluster.is_open(client)).then_some(()));
    }

    /// `writes` are those that have taken effect in the shard of command `n`.
    fn check_command(&self, n: usize, writes: &[usize]) -> Result<(), String> {
        let command = &self.commands[n];
        let require = |holds: bool, rule: &str| match holds {
            true => Ok(()),
            false => Err(format!("{rule}: command {n}, {}: {}", command.line, command.reply)),
        };
        let earlier = || {
            self.commands[command.first..n].iter().filter(|one| one.has_shard() && one.shard == command.shard)
        };
        // The TRYAGAIN of a later command does not prolong a refusal.
        let refuses =
            |one: &Command| is_refusal(&one.reply) && !one.reply.starts_with("-TRYAGAIN") && n < one.received;
        require(!command.has_shard() || command.has_failed() || !earlier().any(refuses), "passes a refusal")?;
        if is_refusal(&command.reply) {
            // A command that must be sent again also fails with a later one.
            let mut pipeline =
                self.commands[command.first..].iter().take_while(|one| one.first == command.first);
            let has_cause = pipeline.any(|one| {
                one.shard == command.shard && one.has_failed() && !one.reply.starts_with("-TRYAGAIN")
            });
            // A BUSY can be lost with its link.
            require(has_cause || self.has_busy_leaders, "refused without a cause")?;
            return require(!writes.contains(&n), "refused, but executed");
        }
        if command.has_failed() {
            // The shard can learn before the node that its session is over.
            let lacks_session = command.line.starts_with("FETCH") && command.reply.contains("node has ended");
            return require(command.reply.starts_with("-INDOUBT") || lacks_session, "unexpected error");
        }
        let before = &writes[..writes.partition_point(|write| *write < n)];
        match command.kind {
            Kind::Append | Kind::Exec => {
                require(writes.contains(&n), "lost write")?;
                let length: usize = before.iter().chain([&n]).map(|write| write.to_string().len() + 1).sum();
                require(command.reply.split(' ').next() == Some(&length.to_string()), "wrong length")?;
                let misses = |(seen, shard, last): &(usize, usize, Option<usize>)| {
                    *shard == command.shard && *seen > n && *last < Some(n)
                };
                require(!self.reads.iter().any(misses), "passed by PUBLISH or EXEC")
            }
            Kind::Get => {
                // A write in doubt may take effect after the read.
                let missed = before.strip_prefix(&numbers(&command.reply)[..]);
                let are_in_doubt =
                    |writes: &[usize]| writes.iter().all(|write| self.commands[*write].has_failed());
                require(missed.is_some_and(are_in_doubt), "read out of order")
            }
            Kind::Echo => require(command.reply == n.to_string(), "reply out of order"),
            Kind::Other | Kind::Publish | Kind::Local => Ok(()),
        }
    }
}

fn check(seed: u64, bug: Option<Bug>) -> Result<History, String> {
    check_with(seed, bug, false)
}

/// With `loses_session`, the client's node is cut off at the end until its session is over.
fn check_with(seed: u64, bug: Option<Bug>, loses_session: bool) -> Result<History, String> {
    let mut run = Run::new(seed, true, bug);
    let keys = (0..SHARDS).map(|shard| run.cluster.tag(shard) + "writes").collect();
    let mut history = History { keys, has_busy_leaders: run.has_busy_leaders, ..History::default() };
    let mut observers = [1, 2, 3].map(|node| Observer::new(&mut run, node));
    let (node, until_us) = (run.any_node(), run.cluster.now_us() + RUN_US);
    let mut client = run.cluster.connect(node);
    while run.cluster.now_us() < until_us {
        // A new connection expects large values, so it holds more of its input back.
        if run.rng.chance(200) || !run.cluster.is_open(client) {
            (client, history.connected_at) = (run.cluster.connect(node), history.commands.len());
        }
        history.run_pipeline(&mut run, client, &mut observers);
    }
    if loses_session {
        run.cut_off(node, LONG_OUTAGE_US);
        let until_us = run.cluster.now_us() + LONG_OUTAGE_US + RUN_US;
        while run.cluster.now_us() < until_us && run.cluster.is_open(client) {
            history.run_pipeline(&mut run, client, &mut observers);
        }
    }
    let writes: Vec<_> = history.keys.iter().map(|key| numbers(&run.final_value(key))).collect();
    for (n, command) in history.commands.iter().enumerate() {
        history.check_command(n, &writes[command.shard]).map_err(|why| {
            let earlier = history.commands[command.first..n].iter().filter(|one| one.shard == command.shard);
            earlier.fold(why, |text, one| format!("{text}\n  after {}: {:.50}", one.line, one.reply))
        })?;
    }
    for (what, lists) in [("writes", &writes[..]), ("messages", &observers.map(|observer| observer.messages))]
    {
        if let Some(pair) = lists.iter().flat_map(|list| list.windows(2)).find(|pair| pair[0] >= pair[1]) {
            return Err(format!("{what} out of order: {pair:?}"));
        }
    }
    Ok(history)
}

#[test]
fn pipelines_keep_their_order_during_outages() {
    let mut unseen = vec!["-CLUSTERDOWN", "-TRYAGAIN", "-BUSY", "-INDOUBT"];
    for seed in seeds(60) {
        let history = check(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        unseen.retain(|code| !history.commands.iter().any(|command| command.reply.starts_with(code)));
    }
    assert!(unseen.is_empty(), "no run has caused {unseen:?}");
}

#[test]
fn a_lost_session_closes_only_connections_that_have_fetched() {
    let is_closed = |seed: &u64| {
        let history = check_with(*seed, None, true).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        history.commands.iter().any(|command| command.reply == CLOSED)
    };
    assert!(seeds(12).filter(is_closed).count() > 0, "no run has closed a connection");
}

#[test]
fn a_seed_repeats_its_run() {
    let replies = || format!("{:?}", check(1, None).map(|history| history.commands));
    assert!(replies() == replies());
}

#[test]
fn deliberate_bugs_are_found() {
    for (bug, rule) in [
        (Bug::RefusalEndsAtRouter, "passes a refusal"),
        (Bug::AppliedAfterRejection, "passes a refusal"),
        (Bug::ReadOvertakesWrites, "read out of order"),
        (Bug::LockOrderIgnored, "passed by PUBLISH or EXEC"),
        (Bug::PublishOvertakesWrites, "passed by PUBLISH or EXEC"),
    ] {
        let finds = |seed: &u64| check(*seed, Some(bug)).is_err_and(|why| why.starts_with(rule));
        let seed = (1..=300).find(finds).unwrap_or_else(|| panic!("no seed finds {bug:?}"));
        assert_eq!(check(seed, None).err(), None, "seed {seed} without {bug:?}");
    }
}
