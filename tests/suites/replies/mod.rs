//! Runs the transcripts of this folder on the cluster in one thread. docs/internals/testing.md
//! lists their inputs.

mod protocols;
mod settings;

use quorate_thread_cluster::{Client, Setup, ThreadCluster};

use protocols::Protocol;
use settings::{number, set_in_cluster, set_in_node};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/replies");

/// The simulated time of an input: more than two ticks. A later reply stands below a later input.
const INPUT_TIME_US: u64 = 50_000;
/// Passes before the first input, so that the work of the start delays no reply.
const START_TIME_US: u64 = 500_000;
const ROUND_TRIP_US: u64 = 100;

macro_rules! transcripts {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            check(stringify!($name));
        })*
        const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}

transcripts! {
    binary_requests
    causes
    children
    connections
    crashes
    databases
    dead_letters
    failovers
    fencing_tokens
    fills
    hashes
    history
    inbox
    job_ends
    job_keys
    keys
    live_messages
    locks
    names
    nested_locks
    prefixes
    queues
    rate_limits
    restarts
    results
    retention
    retry_in_group
    scripts
    scripts_as_in_redis
    steps
    strict
    tenants
    tracking
    typed_lines
    waiting_reads
    workers
}

#[test]
fn every_transcript_has_a_test() {
    for file in std::fs::read_dir(FOLDER).unwrap() {
        let file = file.unwrap().file_name().into_string().unwrap();
        assert!(file.strip_suffix(".txt").is_none_or(|name| NAMES.contains(&name)), "list {file} above");
    }
}

fn check(name: &str) {
    quorate_transcript::check(&format!("{FOLDER}/{name}.txt"), || {
        let mut case = None;
        move |input: &str| match input.strip_prefix("start ") {
            Some(settings) if case.is_none() => case.insert(Case::start(settings)).take_output(),
            _ => case.as_mut().expect("a case begins with `start`").perform(input),
        }
    });
}

#[derive(Clone)]
struct Connection {
    name: String,
    client: Client,
    protocol: Protocol,
}

struct Case {
    cluster: ThreadCluster,
    connections: Vec<Connection>,
}

impl Case {
    fn start(settings: &str) -> Self {
        let mut setup = Setup { shards: 1, round_trip_us: ROUND_TRIP_US, ..Setup::default() };
        let mut settings: Vec<&str> = settings.split(' ').collect();
        settings.retain(|setting| !set_in_cluster(&mut setup, setting));
        let mut cluster = ThreadCluster::start_with(setup, |config| {
            settings.iter().for_each(|setting| set_in_node(config, setting));
        });
        if setup.shards == 1 {
            // So the inputs can name the leader.
            cluster.wait_for_preferred_leaders();
        }
        cluster.run_for(START_TIME_US);
        Self { cluster, connections: Vec::new() }
    }

    fn perform(&mut self, input: &str) -> String {
        let mut output = String::new();
        match input.split_once(' ').unwrap_or((input, "")) {
            ("connect", list) => list.split(' ').for_each(|connection| self.connect(connection)),
            ("advance", ms) => self.cluster.run_for(1000 * number::<u64>(ms)),
            ("close", name) => {
                let client = self.connection(name).client;
                self.connections.retain(|connection| connection.client != client);
                self.cluster.close(client);
                self.cluster.run_for(INPUT_TIME_US);
            }
            ("gauge", name) => output = self.cluster.metric_sum(&format!("quorate_{name}")).to_string(),
            ("metric", words) => {
                let (node, name) = words.split_once(' ').expect("metric NODE NAME");
                output = self.cluster.metric(number(node), &format!("quorate_{name}"));
            }
            ("log", words) => {
                let (node, text) = words.split_once(' ').expect("log NODE TEXT");
                let line = self.cluster.log(number(node)).lines().rfind(|line| line.contains(text));
                output.extend(line);
            }
            (name, commands) if self.connections.iter().any(|connection| connection.name == name) => {
                output = self.ask(name, commands);
            }
            (verb, words) => self.change_cluster(verb, words),
        }
        output.lines().flat_map(|line| [line, "\n"]).collect::<String>() + &self.take_output()
    }

    fn change_cluster(&mut self, verb: &str, words: &str) {
        let cluster = &mut self.cluster;
        let (settings, nodes): (Vec<&str>, Vec<&str>) = words.split(' ').partition(|word| word.contains('='));
        let nodes = nodes.into_iter().map(number::<u64>);
        match verb {
            "kill" => nodes.for_each(|node| cluster.kill(node)),
            "stop" => nodes.for_each(|node| cluster.stop(node)),
            "freeze" => nodes.for_each(|node| cluster.freeze(node)),
            "thaw" => nodes.for_each(|node| cluster.thaw(node)),
            "isolate" => nodes.for_each(|node| cluster.isolate(node, false)),
            "cut" => {
                let [first, second] = Vec::from_iter(nodes).try_into().expect("cut NODE NODE");
                cluster.cut(first, second, false);
            }
            "repair" => cluster.repair(),
            "restart" => {
                for node in nodes {
                    settings.iter().for_each(|setting| set_in_node(cluster.config(node), setting));
                    cluster.start_node(node);
                }
            }
            "ready" => cluster.wait_ready(),
            _ => panic!("'{verb}' is no input, and is not connected"),
        }
        cluster.run_for(INPUT_TIME_US);
    }

    fn connection(&self, name: &str) -> Connection {
        let found = self.connections.iter().find(|connection| connection.name == name);
        found.unwrap_or_else(|| panic!("'{name}' is not connected")).clone()
    }

    fn connect(&mut self, text: &str) {
        let (name, place) = text.split_once(':').expect("NAME:NODE or NAME:NODE:PROTOCOL");
        let (node, kind) = place.split_once(':').unwrap_or((place, "inline"));
        let (protocol, client) = match kind {
            "inline" => (Protocol::Inline, self.cluster.connect(number(node))),
            "resp2" | "resp3" => (Protocol::Resp, self.cluster.connect(number(node))),
            "binary" => (Protocol::Binary, self.cluster.connect_binary(number(node))),
            _ => panic!("'{kind}' is no protocol"),
        };
        if kind == "resp3" {
            assert!(self.cluster.ask(client, "HELLO 3")[0].contains("proto 3"));
        }
        self.connections.push(Connection { name: name.to_owned(), client, protocol });
    }

    fn ask(&mut self, name: &str, input: &str) -> String {
        let Connection { client, protocol, .. } = self.connection(name);
        let mut parts = input.split(" | ");
        let requests = protocol.encode(parts.next().expect("a text has a part"));
        self.cluster.buffers(client).input.extend_from_slice(&requests);
        self.cluster.run_for(INPUT_TIME_US);
        let replies = protocol.take_lines(&mut self.cluster.buffers(client).output).join("\n");
        assert!(!replies.is_empty() || !input.contains(" | "), "a filter needs a reply");
        parts.fold(replies, |text, filter| match filter.strip_prefix("count ") {
            Some(start) => text.lines().filter(|line| line.starts_with(start)).count().to_string(),
            None => quorate_transcript::field(&text, filter),
        })
    }

    /// Returns what all connections have received, so that no push goes unnoticed.
    fn take_output(&mut self) -> String {
        let mut output = String::new();
        self.connections.retain(|Connection { name, client, protocol }| {
            let mut lines = protocol.take_lines(&mut self.cluster.buffers(*client).output);
            let is_open = self.cluster.is_open(*client);
            lines.extend((!is_open).then(|| "(closed)".to_owned()));
            output.extend(lines.iter().map(|line| format!("{name}: {line}\n")));
            is_open
        });
        output
    }
}
