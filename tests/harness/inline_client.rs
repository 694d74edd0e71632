//! A client of the inline text protocol: it sends lines and reads lines, as a person with nc does.

use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::secret::SecretFile;
use crate::tls::Stream;
use crate::wait::{POLL_TIMEOUT, poll};

/// Opens a connection on which no read or write waits for ever.
pub(super) fn connect(address: SocketAddr) -> Option<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok()?;
    stream.set_read_timeout(Some(POLL_TIMEOUT)).ok()?;
    stream.set_write_timeout(Some(POLL_TIMEOUT)).ok()?;
    stream.set_nodelay(true).ok()?;
    Some(stream)
}

/// A connection that sends commands as lines and reads the replies as text.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<Stream>,
}

impl Client {
    /// Connects to a node. Returns `None` if the node does not listen.
    #[must_use]
    pub fn try_new(address: SocketAddr) -> Option<Self> {
        Some(Self { stream: BufReader::new(Stream::plain(connect(address)?)) })
    }

    /// Waits until the node listens, and connects with TLS. Does not log in.
    #[must_use]
    pub fn tls(address: SocketAddr, secret: &SecretFile) -> Self {
        poll("a connection with TLS", || Self::try_tls(address, secret))
    }

    /// Connects with TLS. Returns `None` if the node does not listen, or the handshake fails.
    #[must_use]
    pub fn try_tls(address: SocketAddr, secret: &SecretFile) -> Option<Self> {
        Some(Self { stream: BufReader::new(Stream::encrypted(connect(address)?, secret)?) })
    }

    /// Sends a line without reading the reply.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn send(&mut self, line: &str) {
        let stream = self.stream.get_mut();
        stream.write_all(format!("{line}\n").as_bytes()).expect("the connection is open");
    }

    /// Reads the next line of a reply.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn line(&mut self) -> String {
        self.try_line().expect("a reply")
    }

    /// Reads the next line of a reply. Returns `None` if the connection is closed.
    pub fn try_line(&mut self) -> Option<String> {
        let mut line = String::new();
        let read = self.stream.read_line(&mut line).ok()?;
        (read > 0).then(|| line.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Sends a line and returns the first line of the reply.
    pub fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.line()
    }

    /// Sends a line and returns the first line of the reply, or `None` if the connection is closed.
    pub fn try_ask_line(&mut self, line: &str) -> Option<String> {
        self.stream.get_mut().write_all(format!("{line}\n").as_bytes()).ok()?;
        self.try_line()
    }

    /// Closes the sending side of the connection. Replies can still be read.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn shutdown_write(&mut self) {
        self.stream.get_mut().tcp.shutdown(std::net::Shutdown::Write).expect("the connection is open");
    }

    /// Sends a line and returns all lines of the reply, or `None` if the connection is closed. An
    /// additional ECHO command marks the end of the reply.
    #[must_use]
    pub fn try_ask_all(&mut self, line: &str) -> Option<String> {
        self.stream.get_mut().write_all(format!("{line}\nECHO end-of-reply\n").as_bytes()).ok()?;
        let mut text = String::new();
        loop {
            match self.try_line()?.as_str() {
                "end-of-reply" => return Some(text),
                line => {
                    text.push_str(line);
                    text.push('\n');
                }
            }
        }
    }

    /// Sends a line and returns all lines of the reply.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn ask_all(&mut self, line: &str) -> String {
        self.try_ask_all(line).expect("a reply")
    }

    /// Waits until the node closes the connection. Returns false if the node does not close it in
    /// time.
    pub fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        self.stream.read_to_end(&mut rest).is_ok()
    }
}
