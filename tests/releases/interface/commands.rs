//! Sends the probes that are commands, in each of the four protocols.
//!
//! Each protocol has a node of its own, so a command finds the same data in all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::Path;

use bytes::Bytes;
use quorate_harness::raw_connection::Socket;
use quorate_harness::resp::{self, RespClient};
use quorate_harness::{Client, Cluster, poll};
use quorate_protocol::command::{TABLE, find};
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;

use super::node::{present_programs, start_node};
use super::shapes::{Value, line_shape};
use super::transcript::{Channel, Outcome, Probe, Scenario, probes};

/// Splits a command into words. Double quotes enclose a word with spaces.
pub(super) fn words(line: &str) -> Vec<String> {
    let parts = line.split('"').enumerate();
    let words =
        parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
    words.map(str::to_owned).collect()
}

pub(super) struct Nodes {
    nodes: BTreeMap<Channel, Cluster>,
    /// The nodes with a secret. Each starts when a scenario needs it.
    secured_nodes: BTreeMap<Channel, Cluster>,
    /// The peer port of a member that never starts.
    silent_peer: TcpListener,
    /// The numbers of the commands that were sent in binary frames. Only the first use is a fact.
    opcodes: BTreeSet<u16>,
}

impl Nodes {
    pub(super) fn start(programs: &Path) -> Self {
        Self::start_for([Channel::Resp3, Channel::Resp2, Channel::Binary, Channel::Inline], programs)
    }

    fn start_for<const N: usize>(channels: [Channel; N], programs: &Path) -> Self {
        let nodes = std::thread::scope(|scope| {
            let starts = channels.map(|channel| scope.spawn(move || (channel, start_node(programs))));
            starts.map(|start| start.join().expect("the node starts")).into()
        });
        let silent_peer = TcpListener::bind("127.0.0.1:0").expect("a free port");
        Self { nodes, secured_nodes: BTreeMap::new(), silent_peer, opcodes: BTreeSet::new() }
    }

    pub(super) fn run(&mut self, scenario: &Scenario) -> Scenario {
        let peer = self.silent_peer.local_addr().expect("an address").to_string();
        let is_secured = scenario.probes.iter().any(|probe| probe.line.contains("$root"));
        for &channel in scenario.channels.iter().filter(|_| is_secured) {
            self.secured_nodes.entry(channel).or_insert_with(|| Cluster::start_secured(1));
        }
        let nodes = if is_secured { &self.secured_nodes } else { &self.nodes };
        let sentinel = scenario.probes.iter().any(|probe| probe.line.contains("SENTINEL")).then(|| {
            let mut cluster = Cluster::plan(1);
            cluster.flags = vec!["--sentinel-master", "shop"];
            cluster.spawned()
        });
        let connect = |channel: &Channel| {
            Connection::open(*channel, sentinel.as_ref().unwrap_or(&nodes[channel]), &peer)
        };
        let mut connections: Vec<Connection<'_>> = scenario.channels.iter().map(connect).collect();
        scenario.run(|probe| {
            let mut resp3 = None;
            let run = |connection: &mut Connection<'_>| connection.run(probe, &mut resp3, &mut self.opcodes);
            connections.iter_mut().map(run).collect()
        })
    }
}

enum Transport {
    Resp(RespClient),
    Binary(Socket),
    Inline(Socket),
}

struct Connection<'a> {
    channel: Channel,
    node: &'a Cluster,
    transport: Transport,
    variables: BTreeMap<String, String>,
    /// The connections of `(send)`, which stay open until the scenario ends.
    others: Vec<Client>,
}

impl<'a> Connection<'a> {
    fn open(channel: Channel, node: &'a Cluster, peer: &str) -> Self {
        let transport = match channel {
            Channel::Binary => Transport::Binary(Socket::new(node.address(1))),
            Channel::Inline => Transport::Inline(Socket::new(node.address(1))),
            _ => {
                let mut client = node.resp_client(1);
                if channel == Channel::Resp3 {
                    client.ask(["HELLO", "3"]);
                }
                Transport::Resp(client)
            }
        };
        let root = node.secret.as_ref().map(|secret| secret.password()).unwrap_or_default();
        let variables = [("peer", peer.to_owned()), ("long", "x".repeat(20_000)), ("root", root)];
        let variables = variables.map(|(name, value)| (name.to_owned(), value)).into();
        Self { channel, node, transport, variables, others: Vec::new() }
    }

    /// Runs a probe. `resp3` passes the reply in RESP3 on to the connection with RESP2.
    fn run(&mut self, probe: &Probe, resp3: &mut Option<Value>, opcodes: &mut BTreeSet<u16>) -> Outcome {
        let (command, names) = probe.request().split_once(" => ").unwrap_or((probe.request(), ""));
        let command = self
            .variables
            .iter()
            .fold(command.to_owned(), |command, (name, value)| command.replace(&format!("${name}"), value));
        if self.run_elsewhere(probe, &command) {
            return Outcome::default();
        }
        let (facts, integers) = match &mut self.transport {
            Transport::Inline(socket) => ask_inline(socket, &command),
            Transport::Binary(socket) => {
                let (reply, numbers) = ask_binary(socket, &command, opcodes);
                ([numbers, facts_of(&reply, probe, &command)].concat(), reply.integers())
            }
            Transport::Resp(client) => {
                let mut reply = ask_resp(client, &command);
                match (self.channel, &resp3) {
                    (Channel::Resp3, _) => *resp3 = Some(reply.clone()),
                    (_, Some(resp3)) => reply = reply.with_maps_of(resp3),
                    (_, None) if probe.directive("map").is_some() => {
                        reply = reply.with_maps_of(&Value::Map(Vec::new()));
                    }
                    (_, None) => {}
                }
                (facts_of(&reply, probe, &command), reply.integers())
            }
        };
        let values = integers.iter().map(i64::to_string);
        self.variables.extend(names.split_whitespace().map(str::to_owned).zip(values));
        Outcome { failure: facts.iter().find_map(|fact| fact.strip_prefix('-')).map(str::to_owned), facts }
    }

    /// Runs the probe if it is a `(send)` or an `(until)`, which use other connections.
    fn run_elsewhere(&mut self, probe: &Probe, command: &str) -> bool {
        if probe.directive("send").is_some() {
            let mut other = self.node.client(1);
            other.send(command);
            self.others.push(other);
        } else if let Some(text) = probe.directive("until") {
            let mut other = self.node.client(1);
            let mut replies =
                || command.split("; ").map(|command| other.ask_all(command)).collect::<String>();
            poll(&probe.line, || replies().contains(text).then_some(()));
        } else {
            return false;
        }
        true
    }
}

fn facts_of(reply: &Value, probe: &Probe, command: &str) -> Vec<String> {
    let kind = reply.elements().first().filter(|_| command.is_empty());
    let kind = kind.map(|kind| format!("kind {}", kind.text()));
    kind.into_iter().chain(reply.facts(probe.directive("lists").is_some())).collect()
}

/// Returns the facts and the integers of the reply. For the empty command, reads the next push
/// message.
fn ask_inline(socket: &mut Socket, command: &str) -> (Vec<String>, Vec<i64>) {
    let lines: Vec<String> = if command.is_empty() {
        socket.try_line().into_iter().collect()
    } else {
        socket.send(format!("{command}\nECHO end-of-reply\n").as_bytes());
        std::iter::from_fn(|| socket.try_line().filter(|line| line != "end-of-reply")).collect()
    };
    let words = lines.iter().flat_map(|line| line.split(' '));
    let integers = words.clone().filter_map(|word| word.parse().ok()).collect();
    let facts = if command.is_empty() {
        let shapes: Vec<String> = words.clone().map(line_shape).collect();
        words.take(1).map(|kind| format!("kind {kind}")).chain([shapes.join(" ")]).collect()
    } else {
        lines.iter().map(|line| line_shape(line)).filter(|fact| !fact.is_empty()).collect()
    };
    (facts, integers)
}

/// Returns the reply. For the empty command, returns the next push message.
fn ask_resp(client: &mut RespClient, command: &str) -> Value {
    let words = words(command);
    if !words.is_empty() {
        client.send(&words);
    }
    loop {
        let value = value_of_resp(&client.read());
        // Invalidations may come at any time.
        if words.is_empty() || !matches!(&value, Value::Push(push) if push[0].text() == "invalidate") {
            return value;
        }
    }
}

/// Returns the reply, and the number of the command or of the error code as a fact. For the empty
/// command, returns the next push message.
fn ask_binary(socket: &mut Socket, command: &str, opcodes: &mut BTreeSet<u16>) -> (Value, Vec<String>) {
    let mut args: Vec<Bytes> = words(command).into_iter().map(Bytes::from).collect();
    let mut opcode = 0;
    if let Some(name) = args.first() {
        let number = || str::from_utf8(name).ok()?.parse().ok();
        opcode = find(name).map(|spec| spec.number).or_else(number).unwrap_or(0);
        args.drain(..usize::from(opcode > 0));
        socket.send_frame(RequestFrame { correlation: 1, opcode, args, ..RequestFrame::default() });
    }
    let reply = match socket.frame() {
        Some(Frame::Reply { reply, .. } | Frame::Goodbye { reply }) => reply,
        Some(Frame::Push { reply }) if command.is_empty() => reply,
        Some(other) => panic!("{command}: unexpected frame {other:?}"),
        None => panic!("{command}: the node has closed the connection"),
    };
    let numbers = match reply.failure() {
        Some(failure) => vec![format!("error number {}", failure.code.to_wire()[0])],
        None if opcode > 0 && opcodes.insert(opcode) => vec![format!("opcode {opcode}")],
        None => Vec::new(),
    };
    (value_of(&reply), numbers)
}

fn value_of_resp(value: &resp::Value) -> Value {
    let elements: Vec<Value> = value.elements().iter().map(value_of_resp).collect();
    match value {
        resp::Value::Int(n) => Value::Int(*n),
        resp::Value::Bulk(bytes) => Value::Text(bytes.clone()),
        resp::Value::Array(_) => Value::Array(elements),
        resp::Value::Push(_) => Value::Push(elements),
        resp::Value::Map(_) => Value::Map(Value::fields(&elements)),
        resp::Value::Nil(line) if line == "_" => Value::Literal("nil".to_owned()),
        resp::Value::Nil(line) => Value::Literal(format!("nil({line})")),
        _ => Value::Literal(value.to_string().split(' ').next().unwrap_or_default().to_owned()),
    }
}

fn value_of(reply: &Reply) -> Value {
    match reply {
        Reply::Nil => Value::Literal("nil".to_owned()),
        Reply::Status(word) => Value::Literal(format!("+{word}")),
        Reply::Error(failure) => Value::Literal(format!("-{}", failure.code.word())),
        Reply::Int(n) => Value::Int(*n),
        Reply::Bulk(bytes) => Value::Text(bytes.to_vec()),
        Reply::Array(elements) => Value::Array(elements.iter().map(value_of).collect()),
        Reply::Map(pairs) => {
            Value::Map(pairs.iter().map(|(name, value)| (value_of(name).text(), value_of(value))).collect())
        }
    }
}

/// `tests/tools/power/commands` runs this test in a guest with one slow processor. So only one node
/// runs at a time.
#[test]
fn one_node_runs_every_command_of_the_table() {
    let mut unsent: BTreeSet<&str> = TABLE.iter().map(|spec| spec.name).collect();
    for channel in [Channel::Resp3, Channel::Binary] {
        let mut nodes = Nodes::start_for([channel], &present_programs());
        for scenario in probes().into_iter().filter(|scenario| scenario.channels.contains(&channel)) {
            let mut observed = nodes.run(&Scenario { channels: vec![channel], ..scenario });
            let failed = observed.take_failed_probe();
            assert!(failed.is_none(), "unexpected result: {failed:#?}");
            for probe in &observed.probes {
                unsent.remove(probe.request().split(' ').next().unwrap_or_default());
            }
        }
    }
    assert!(unsent.is_empty(), "probes.txt does not send {unsent:?} in RESP3 or in a frame");
}
