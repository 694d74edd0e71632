//! Opens connections, and speaks RESP, inline commands and frames on them.

use bytes::BytesMut;
use quorate_harness::raw_connection::encoded;
use quorate_harness::resp::{Value, encode, read_value};
use quorate_harness::users::PASSWORD;
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::reply::Reply;
use quorate_server::client::simulated::{self, Buffers};

use crate::cluster::{Connection, ThreadCluster};

/// Names a connection of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Client(usize);

impl ThreadCluster {
    /// Opens a connection for RESP and inline commands.
    pub fn connect(&mut self, node: u64) -> Client {
        self.open(node, false)
    }

    /// Opens a connection for frames.
    pub fn connect_binary(&mut self, node: u64) -> Client {
        self.open(node, true)
    }

    fn open(&mut self, node: u64, is_binary: bool) -> Client {
        let process = self.process(node);
        let driver = simulated::connect(&process.shared, &process.registry, is_binary);
        self.connections.push(Connection { node, driver, is_open: true });
        Client(self.connections.len() - 1)
    }

    /// Connects to a cluster with a secret, and logs in as `root` or as a user of `add_user`.
    pub fn log_in(&mut self, node: u64, user: &str) -> Client {
        let secret = self.secret.as_ref().expect("the cluster has a secret");
        let password = if user == "root" { secret.root_password() } else { PASSWORD.to_owned() };
        let client = self.connect(node);
        assert_eq!(self.call(client, ["AUTH", user, &password]).text(), "OK", "{user} on node {node}");
        client
    }

    /// Creates a user through node 1.
    pub fn add_user(&mut self, name: &str, rules: &str) {
        let root = self.log_in(1, "root");
        assert_eq!(self.ask_last(root, &format!("ACL SETUSER {name} on >{PASSWORD} {rules}")), "OK");
        self.close(root);
    }

    #[must_use]
    pub fn is_open(&self, client: Client) -> bool {
        self.connections[client.0].is_open
    }

    /// Closes the sending side of a connection.
    pub fn close(&mut self, client: Client) {
        self.buffers(client).has_input_ended = true;
    }

    /// Ends a connection at once, as CLIENT KILL does.
    pub fn kill_connection(&self, client: Client) {
        self.connections[client.0].driver.kill();
    }

    pub fn buffers(&mut self, client: Client) -> &mut Buffers {
        self.connections[client.0].driver.buffers()
    }

    /// Sends commands as RESP in one write. `; ` separates the commands, and a space their words.
    /// Returns their number.
    pub fn send(&mut self, client: Client, commands: &str) -> usize {
        for command in commands.split("; ") {
            self.send_words(client, command.split(' '));
        }
        commands.split("; ").count()
    }

    /// Sends one command as RESP.
    pub fn send_words(&mut self, client: Client, words: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.buffers(client).input.extend_from_slice(&encode(words));
    }

    /// Takes the next reply or push, if it has arrived.
    pub fn try_read(&mut self, client: Client) -> Option<Value> {
        let output = &mut self.buffers(client).output;
        let mut rest = &output[..];
        let value = read_value(&mut rest)?;
        output.drain(..output.len() - rest.len());
        Some(value)
    }

    /// Runs until a reply or push arrives.
    #[track_caller]
    pub fn read(&mut self, client: Client) -> Value {
        self.run_until("a reply", |cluster| cluster.try_read(client))
    }

    /// Like `send`, and returns the text of each reply.
    pub fn ask(&mut self, client: Client, commands: &str) -> Vec<String> {
        (0..self.send(client, commands)).map(|_| self.read(client).text()).collect()
    }

    /// Like `send`, and returns the text of the last reply.
    pub fn ask_last(&mut self, client: Client, commands: &str) -> String {
        self.ask(client, commands).pop().expect("there is a command")
    }

    /// Like `send_words`, and returns the reply.
    #[track_caller]
    pub fn call(&mut self, client: Client, words: impl IntoIterator<Item: AsRef<[u8]>>) -> Value {
        self.send_words(client, words);
        self.read(client)
    }

    /// Sends inline commands, and returns all lines up to the end of their replies.
    #[track_caller]
    pub fn ask_inline(&mut self, client: Client, lines: &str) -> String {
        self.buffers(client).input.extend_from_slice(format!("{lines}\nECHO end-of-reply\n").as_bytes());
        self.run_until("a reply", |cluster| {
            let output = &mut cluster.buffers(client).output;
            let text =
                String::from_utf8_lossy(output.strip_suffix(b"\r\nend-of-reply\r\n")?).replace("\r\n", "\n");
            output.clear();
            Some(text)
        })
    }

    pub fn send_frame(&mut self, client: Client, frame: RequestFrame) {
        self.buffers(client).input.extend_from_slice(&encoded(frame));
    }

    /// Runs until frames arrive, and takes all of them.
    #[track_caller]
    pub fn read_frames(&mut self, client: Client) -> Vec<Frame> {
        self.run_until("a frame", |cluster| (!cluster.buffers(client).output.is_empty()).then_some(()));
        let mut bytes = BytesMut::from(&std::mem::take(&mut self.buffers(client).output)[..]);
        let frames = std::iter::from_fn(|| frame::decode(&mut bytes).expect("a valid frame")).collect();
        assert!(bytes.is_empty(), "a connection writes whole frames");
        frames
    }

    /// Sends a request, and returns its reply. Panics if another frame arrives.
    #[track_caller]
    pub fn ask_frame(&mut self, client: Client, frame: RequestFrame) -> Reply {
        let sent = frame.correlation;
        self.send_frame(client, frame);
        match &self.read_frames(client)[..] {
            [Frame::Reply { correlation, reply }] if *correlation == sent => reply.clone(),
            frames => panic!("the node has sent {frames:?} instead of a reply"),
        }
    }
}
