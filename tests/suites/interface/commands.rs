//! Sends the probes that are commands, in each of the four protocols.
//!
//! Each protocol has a node of its own, so a command finds the same data in all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_protocol::command::{TABLE, find};
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;
use quorate_tests::support::raw_connection::encoded;
use quorate_tests::support::{Client, Cluster, poll};

use super::shapes::{Value, line_shape};
use super::transcript::{Channel, Outcome, Probe, Scenario};
use super::{present_programs, probes, start_node};

/// Splits a command into words. Double quotes enclose a word with spaces.
pub(super) fn words(line: &str) -> Vec<String> {
    let parts = line.split('"').enumerate();
    let words =
        parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
    words.map(str::to_owned).collect()
}

pub(super) struct Nodes {
    nodes: BTreeMap<Channel, Cluster>,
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
        Self { nodes, silent_peer, opcodes: BTreeSet::new() }
    }

    pub(super) fn run(&mut self, scenario: &Scenario) -> Scenario {
        let peer = self.silent_peer.local_addr().expect("an address").to_string();
        let connect = |channel: &Channel| Connection::open(*channel, &self.nodes[channel], &peer);
        let mut connections: Vec<Connection<'_>> = scenario.channels.iter().map(connect).collect();
        scenario.run(|probe| {
            let mut resp3 = None;
            let run = |connection: &mut Connection<'_>| connection.run(probe, &mut resp3, &mut self.opcodes);
            connections.iter_mut().map(run).collect()
        })
    }
}

struct Connection<'a> {
    channel: Channel,
    node: &'a Cluster,
    stream: BufReader<TcpStream>,
    frames: BytesMut,
    variables: BTreeMap<String, String>,
    /// The connections of `(send)`, which stay open until the scenario ends.
    others: Vec<Client>,
}

impl<'a> Connection<'a> {
    fn open(channel: Channel, node: &'a Cluster, peer: &str) -> Self {
        let stream = TcpStream::connect(node.address(1)).expect("the node listens");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
        let variables = [("peer".to_owned(), peer.to_owned()), ("long".to_owned(), "x".repeat(2000))].into();
        let (stream, frames) = (BufReader::new(stream), BytesMut::new());
        let mut this = Self { channel, node, stream, frames, variables, others: Vec::new() };
        if channel == Channel::Resp3 {
            this.write(b"HELLO 3\r\n");
            this.read_resp();
        }
        this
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
        let (facts, integers) = if self.channel == Channel::Inline {
            let lines = self.ask_inline(&command);
            let words = lines.iter().flat_map(|line| line.split(' '));
            let integers = words.clone().filter_map(|word| word.parse().ok()).collect();
            let mut facts: Vec<String> = lines.iter().map(|line| line_shape(line)).collect();
            facts.retain(|fact| !fact.is_empty());
            if command.is_empty() {
                let shapes: Vec<String> = words.clone().map(line_shape).collect();
                facts = words.take(1).map(|kind| format!("kind {kind}")).chain([shapes.join(" ")]).collect();
            }
            (facts, integers)
        } else {
            let mut facts = Vec::new();
            let mut reply = match self.channel {
                Channel::Binary => self.ask_binary(&command, opcodes, &mut facts),
                _ => self.ask_resp(&command),
            };
            match (self.channel, &resp3) {
                (Channel::Resp3, _) => *resp3 = Some(reply.clone()),
                (Channel::Resp2, None) if probe.directive("map").is_some() => {
                    reply = reply.with_maps_of(&Value::Map(Vec::new()));
                }
                (Channel::Resp2, Some(resp3)) => reply = reply.with_maps_of(resp3),
                _ => {}
            }
            let kind = reply.elements().first().filter(|_| command.is_empty());
            facts.extend(kind.map(|kind| format!("kind {}", kind.text())));
            facts.extend(reply.facts(probe.directive("lists").is_some()));
            (facts, reply.integers())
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

    fn write(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the connection is open");
    }

    /// Returns `None` at the end of the stream.
    fn read_line(&mut self) -> Option<String> {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).expect("the node replies");
        (!line.is_empty()).then(|| String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    /// Returns the lines of the reply. For the empty command, returns the next push message.
    fn ask_inline(&mut self, command: &str) -> Vec<String> {
        if command.is_empty() {
            return self.read_line().into_iter().collect();
        }
        self.write(format!("{command}\nECHO end-of-reply\n").as_bytes());
        std::iter::from_fn(|| self.read_line().filter(|line| line != "end-of-reply")).collect()
    }

    /// Returns the reply. For the empty command, returns the next push message.
    fn ask_resp(&mut self, command: &str) -> Value {
        let words = words(command);
        if !words.is_empty() {
            let bulks: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
            self.write(format!("*{}\r\n{bulks}", words.len()).as_bytes());
        }
        loop {
            let value = self.read_resp();
            // Invalidations may come at any time.
            if words.is_empty() || !matches!(&value, Value::Push(push) if push[0].text() == "invalidate") {
                return value;
            }
        }
    }

    fn read_resp(&mut self) -> Value {
        let line = self.read_line().expect("the connection is open");
        let (mark, rest) = line.split_at(1);
        let mut elements = |count: usize| (0..count).map(|_| self.read_resp()).collect::<Vec<_>>();
        match (mark, rest.parse::<usize>()) {
            (":", _) => Value::Int(rest.parse().expect("an integer")),
            ("*", Ok(count)) => Value::Array(elements(count)),
            (">", Ok(count)) => Value::Push(elements(count)),
            ("%", Ok(count)) => Value::Map(Value::fields(&elements(2 * count))),
            ("$", Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.stream.read_exact(&mut bytes).expect("the node sends the whole string");
                bytes.truncate(length);
                Value::Text(bytes)
            }
            ("_", _) => Value::Literal("nil".to_owned()),
            ("$" | "*", _) => Value::Literal(format!("nil({line})")),
            _ => Value::Literal(line.split(' ').next().unwrap_or_default().to_owned()),
        }
    }

    /// Returns the reply. For the empty command, returns the next push message. Adds the numbers of
    /// the command and of an error code to `facts`.
    fn ask_binary(&mut self, command: &str, opcodes: &mut BTreeSet<u16>, facts: &mut Vec<String>) -> Value {
        let mut args: Vec<Bytes> = words(command).into_iter().map(Bytes::from).collect();
        let mut opcode = 0;
        if let Some(name) = args.first() {
            let number = || str::from_utf8(name).ok()?.parse().ok();
            opcode = find(name).map(|spec| spec.number).or_else(number).unwrap_or(0);
            args.drain(..usize::from(opcode > 0));
            self.write(&encoded(RequestFrame { correlation: 1, opcode, args, ..RequestFrame::default() }));
        }
        let reply = loop {
            match frame::decode(&mut self.frames).expect("the node sends valid frames") {
                Some(Frame::Reply { reply, .. } | Frame::Goodbye { reply }) => break reply,
                Some(Frame::Push { reply }) if command.is_empty() => break reply,
                Some(other) => panic!("{command}: unexpected frame {other:?}"),
                None => {
                    let mut bytes = [0; 4096];
                    let count = self.stream.read(&mut bytes).expect("the node replies");
                    assert!(count > 0, "{command}: the node has closed the connection");
                    self.frames.extend_from_slice(&bytes[..count]);
                }
            }
        };
        match reply.failure() {
            Some(failure) => facts.push(format!("error number {}", failure.code.to_wire()[0])),
            None if opcode > 0 && opcodes.insert(opcode) => facts.push(format!("opcode {opcode}")),
            None => {}
        }
        value_of(&reply)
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

/// `tests/power/commands` runs this test in a guest with one slow processor. So only one node runs
/// at a time.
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
