//! A client connection on which a test sends arbitrary bytes.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_protocol::command::find;
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::reply::Reply;
use rustls::ClientConfig;

use crate::secret::SecretFile;
use crate::tls::{Tls, client_config};

/// The longest time that a node may take to read requests, to reply or to close a connection.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A client connection that sends exactly the given bytes.
#[derive(Debug)]
pub struct Socket {
    pub stream: TcpStream,
    pub tls: Tls,
    buffer: BytesMut,
}

impl Socket {
    /// Opens a connection.
    ///
    /// # Panics
    /// If the node does not listen.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a timeout can be set");
        stream.set_nodelay(true).expect("the delay can be disabled");
        Self { stream, tls: Tls::default(), buffer: BytesMut::new() }
    }

    /// Opens a connection with TLS. Does not log in.
    ///
    /// # Panics
    /// If the node does not listen, or the handshake fails.
    #[must_use]
    pub fn tls(address: SocketAddr, secret: &SecretFile) -> Self {
        Self::tls_with(address, client_config(secret), "localhost").expect("the handshake succeeds")
    }

    /// Opens a connection with these settings of TLS, to the server `name`.
    ///
    /// # Errors
    /// If the handshake fails.
    pub fn tls_with(address: SocketAddr, config: Arc<ClientConfig>, name: &str) -> io::Result<Self> {
        let mut this = Self::new(address);
        this.tls = Tls::connect(&mut this.stream, config, name)?;
        Ok(this)
    }

    /// Sends all bytes.
    ///
    /// # Panics
    /// If the node has closed the connection.
    pub fn send(&mut self, bytes: &[u8]) {
        self.tls.write_all(&mut self.stream, bytes).expect("the connection is open");
    }

    /// Sends bytes and ignores errors, because the node may reject the bytes and close the
    /// connection before it has read all of them.
    pub fn try_send(&mut self, bytes: &[u8]) {
        let _ = self.tls.write_all(&mut self.stream, bytes);
    }

    /// Waits for more bytes and adds them to the buffer. Returns false at the end of the stream.
    ///
    /// # Panics
    /// If the node neither sends anything nor closes the connection, or ends TLS without
    /// `close_notify`.
    pub fn more(&mut self) -> bool {
        let mut piece = [0; 64 << 10];
        match self.tls.read(&mut self.stream, &mut piece) {
            Ok(count) => {
                self.buffer.extend_from_slice(&piece[..count]);
                count > 0
            }
            Err(error) if error.kind() == ErrorKind::ConnectionReset => false,
            Err(error) => panic!("the node neither replies nor closes the connection: {error}"),
        }
    }

    /// Reads the next line.
    ///
    /// # Panics
    /// If the stream ends before the line does.
    pub fn line(&mut self) -> String {
        self.try_line().expect("the connection ended before the line")
    }

    /// Reads the next line. Returns `None` if the stream ends before the line does.
    pub fn try_line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.buffer.iter().position(|&byte| byte == b'\n') {
                let line = self.buffer.split_to(end + 1);
                return Some(String::from_utf8_lossy(&line).trim_end().to_owned());
            }
            if !self.more() {
                return None;
            }
        }
    }

    /// Reads everything up to the end of the stream.
    ///
    /// # Panics
    /// If the node does not close the connection.
    pub fn rest(&mut self) -> String {
        while self.more() {}
        String::from_utf8_lossy(&self.buffer).into_owned()
    }

    /// Reads exactly these bytes.
    ///
    /// # Panics
    /// If the node sends other bytes.
    pub fn expect(&mut self, bytes: &[u8]) {
        while self.buffer.len() < bytes.len() {
            assert!(self.more(), "the connection ended before {}", bytes.escape_ascii());
        }
        let got = self.buffer.split_to(bytes.len());
        assert!(got == bytes, "the node sent {} instead of {}", got.escape_ascii(), bytes.escape_ascii());
    }

    /// Sends a request.
    ///
    /// # Panics
    /// If the node has closed the connection.
    pub fn send_frame(&mut self, frame: RequestFrame) {
        self.send(&encoded(frame));
    }

    /// Reads the next frame. Returns `None` at the end of the stream.
    ///
    /// # Panics
    /// If the node sends something that is not a frame.
    pub fn frame(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = frame::decode(&mut self.buffer).expect("the node sends valid frames") {
                return Some(frame);
            }
            if !self.more() {
                return None;
            }
        }
    }

    /// Reads the next frame, which must be a reply. Returns the correlation id (the number of the
    /// request that it answers) and the reply.
    ///
    /// # Panics
    /// If the node sends a frame of another kind.
    pub fn reply(&mut self) -> (u64, Reply) {
        match self.frame() {
            Some(Frame::Reply { correlation, reply }) => (correlation, reply),
            other => panic!("the node sent {other:?} instead of a reply"),
        }
    }

    /// Reads up to the goodbye frame, and returns the reason that the node gives for closing the
    /// connection.
    ///
    /// # Panics
    /// If the node closes the connection without a goodbye.
    pub fn goodbye(&mut self) -> String {
        loop {
            match self.frame() {
                Some(Frame::Goodbye { reply }) => {
                    assert!(self.frame().is_none(), "a goodbye is the last frame");
                    return reply.failure().expect("an error").text.clone();
                }
                Some(_) => {}
                None => panic!("the node closed the connection without a goodbye"),
            }
        }
    }

    /// Sends a request and reads its reply.
    ///
    /// # Panics
    /// If the node sends something else first.
    pub fn ask(&mut self, frame: RequestFrame) -> Reply {
        let correlation = frame.correlation;
        self.send_frame(frame);
        let (replied, reply) = self.reply();
        assert_eq!(replied, correlation);
        reply
    }
}

/// Returns the bytes of a request frame.
#[must_use]
pub fn encoded(frame: RequestFrame) -> Vec<u8> {
    let mut out = Vec::new();
    Frame::Request(frame).encode(&mut out);
    out
}

/// Makes a request frame from a command such as `SET k v`. `correlation` is the number of the
/// request.
///
/// # Panics
/// If the command does not exist.
#[must_use]
pub fn request(correlation: u64, line: &str) -> RequestFrame {
    let mut words = line.split(' ');
    let opcode = find(words.next().expect("a command").as_bytes()).expect("a command of the table").number;
    let args = words.map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    RequestFrame { correlation, opcode, args, ..RequestFrame::default() }
}
