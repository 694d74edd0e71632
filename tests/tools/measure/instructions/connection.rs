//! A connection that sends each batch with one write, so that the server's batches repeat.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use bytes::BytesMut;
use quorate_harness::resp::{RespClient, Value};
use quorate_protocol::frame::{Frame, RequestFrame, decode};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::reply::Reply;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Protocol {
    Resp,
    /// Frames, with the writes in a client session, as the libraries send them
    Binary,
}

pub(super) enum Connection {
    Resp(Box<RespClient>),
    Binary(Frames),
}

impl Connection {
    pub(super) fn open(address: SocketAddr, protocol: Protocol) -> Self {
        if protocol == Protocol::Resp {
            return Self::Resp(RespClient::new(address).into());
        }
        let stream = TcpStream::connect(address).expect("the server runs");
        stream.set_nodelay(true).expect("the socket is open");
        let mut frames = Frames { stream, input: BytesMut::new(), session: None, last_seq: 0 };
        let id = frames.ask(&[vec!["SESSION".into(), "OPEN".into()]])[0].elements()[0].text();
        frames.session = Some(ClientId(id.parse().expect("a session has a number")));
        Self::Binary(frames)
    }

    /// Panics unless each command succeeds, because a failure would be cheaper.
    pub(super) fn ask(&mut self, commands: &[Vec<String>]) -> Vec<Value> {
        let replies = match self {
            Self::Resp(client) => client.pipeline(commands),
            Self::Binary(frames) => frames.ask(commands),
        };
        for (command, reply) in commands.iter().zip(&replies) {
            assert!(
                !matches!(reply, Value::Error(_) | Value::Nil(_) | Value::Int(0)),
                "{command:?}: {reply:?}"
            );
        }
        replies
    }
}

pub(super) struct Frames {
    stream: TcpStream,
    input: BytesMut,
    session: Option<ClientId>,
    last_seq: u64,
}

impl Frames {
    fn ask(&mut self, commands: &[Vec<String>]) -> Vec<Value> {
        let (mut output, lowest) = (Vec::new(), self.last_seq + 1);
        for (correlation, words) in (1..).zip(commands) {
            let session = self.session.filter(|_| words[0] != "GET");
            self.last_seq += u64::from(session.is_some());
            let client = session.map(|client| ClientSeq { client, seq: self.last_seq, lowest });
            let args = words.iter().map(|word| word.clone().into()).collect();
            Frame::Request(RequestFrame { correlation, client, args, ..RequestFrame::default() })
                .encode(&mut output);
        }
        self.stream.write_all(&output).expect("the server runs");
        let mut replies = Vec::from_iter(commands.iter().map(|_| self.read_reply()));
        replies.sort_by_key(|(correlation, _)| *correlation);
        replies.into_iter().map(|(_, reply)| value_of(reply)).collect()
    }

    fn read_reply(&mut self) -> (u64, Reply) {
        loop {
            match decode(&mut self.input).expect("the server sends frames") {
                Some(Frame::Reply { correlation, reply }) => return (correlation, reply),
                Some(other) => panic!("{other:?} is no reply"),
                None => {}
            }
            let mut bytes = [0; 16 << 10];
            let length = self.stream.read(&mut bytes).ok().filter(|length| *length > 0);
            self.input.extend_from_slice(&bytes[..length.expect("the server runs")]);
        }
    }
}

fn value_of(reply: Reply) -> Value {
    match reply {
        Reply::Nil => Value::Nil(String::new()),
        Reply::Int(number) => Value::Int(number),
        Reply::Array(replies) => Value::Array(replies.into_iter().map(value_of).collect()),
        Reply::Error(failure) => Value::Error(failure.to_string()),
        other => Value::Status(format!("{other:?}")),
    }
}
