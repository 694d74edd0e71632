//! Opens a connection to one node: the socket, TLS, the login, the database and the level.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::reply::{Code, Reply};
use quorate_security::{Dialer, Login, Stream, Target, input};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connection_error::ConnectionError;
use super::frame_input::next_frame;
use super::request::take_opcode;
use crate::error::Error;

/// `Failure::cause` gives a text with this beginning the cause `NeedsLevel`.
const SERVERS_TOO_OLD: &str =
    "this library needs a cluster of Quorate 0.9.0 or later; upgrade the servers first";

/// Removes white space from an address, and adds the default port. An invalid address is kept, so
/// that the client can still use the other nodes.
pub(crate) fn clean_address(address: &str) -> Result<String, Error> {
    Target::check_address(address).map_err(|error| Error::Usage(error.to_string()))?;
    Ok(input::address(address, input::CLIENT_PORT).unwrap_or_else(|_| address.to_owned()))
}

pub(super) fn select_words(database: u8) -> Vec<Bytes> {
    vec!["SELECT".into(), database.to_string().into()]
}

/// Keeps a [`Dialer`] up to date with the files of its target. A new connection must use their
/// present content, because the secret of a cluster may be rotated while a client runs.
#[derive(Debug, Default)]
pub(crate) struct DialerCache(Mutex<Option<Dialer>>);

impl DialerCache {
    /// Reads the files again. If that fails, for example while a file is being replaced, then the
    /// last good content is used.
    pub(crate) async fn refresh(&self, target: &Target) -> Result<Dialer, Error> {
        let usage = |error: quorate_security::Error| Error::Usage(error.to_string());
        if !target.uses_tls() {
            return Dialer::load(target).map_err(usage);
        }
        let (target, last) = (target.clone(), self.0.lock().clone());
        let load = move || {
            let file = target.secret_file.as_ref().or(target.ca_file.as_ref());
            match last {
                // A pipe can be read only once.
                Some(last) if !file.is_some_and(|path| path.is_file()) => Ok(last),
                Some(last) => Ok(Dialer::load(&target).unwrap_or(last)),
                None => Dialer::load(&target),
            }
        };
        let dialer = tokio::task::spawn_blocking(load).await.map_err(|_| Error::Closed)?.map_err(usage)?;
        *self.0.lock() = Some(dialer.clone());
        Ok(dialer)
    }
}

/// A connection on which one request follows the reply to the other.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(super) stream: Stream,
    /// Bytes that have arrived and are not decoded yet.
    pub(super) input: BytesMut,
    correlation: u64,
}

/// How a request ends.
enum Answer {
    Reply(Reply),
    /// The reason why the node closes the connection.
    Goodbye(Reply),
}

impl Socket {
    /// Connects, logs in, and selects the database.
    pub(crate) async fn open(
        dialer: &Dialer,
        address: &str,
        database: u8,
        limit: Duration,
    ) -> Result<Self, ConnectionError> {
        let open = async {
            let mut socket =
                Self { stream: dialer.dial(address).await?, input: BytesMut::new(), correlation: 0 };
            if let Some(Login { user, password }) = dialer.login().cloned()
                && let Reply::Error(failure) =
                    socket.call(vec!["AUTH".into(), user.into(), password.into()]).await?
            {
                return Err(ConnectionError::Login(*failure));
            }
            if database > 0
                && let Reply::Error(failure) = socket.call(select_words(database)).await?
            {
                return Err(ConnectionError::Login(*failure));
            }
            Ok(socket)
        };
        timeout(limit, open).await.unwrap_or_else(|_| Err(ConnectionError::late()))
    }

    /// Fails unless the cluster has the feature level of this release.
    pub(super) async fn check_level(&mut self, limit: Duration) -> Result<(), ConnectionError> {
        let words = vec!["CLIENT".into(), "LEVEL".into(), FeatureLevel::NEWEST.to_string().into()];
        match timeout(limit, self.exchange(words)).await.map_err(|_| ConnectionError::late())?? {
            Answer::Reply(Reply::Error(mut failure)) => {
                if failure.code == Code::Err {
                    failure.text = format!("{SERVERS_TOO_OLD}: {}", failure.text);
                }
                Err(ConnectionError::Login(*failure))
            }
            Answer::Goodbye(Reply::Error(failure)) => Err(ConnectionError::Goodbye(*failure)),
            _ => Ok(()),
        }
    }

    /// Sends a command. Returns its reply, or the reason why the node closes the connection.
    pub(crate) async fn call(&mut self, args: Vec<Bytes>) -> io::Result<Reply> {
        let (Answer::Reply(reply) | Answer::Goodbye(reply)) = self.exchange(args).await?;
        Ok(reply)
    }

    async fn exchange(&mut self, mut args: Vec<Bytes>) -> io::Result<Answer> {
        let opcode = take_opcode(&mut args);
        self.correlation += 1;
        let request = RequestFrame {
            correlation: self.correlation,
            opcode,
            client: None,
            after: None,
            database: None,
            args,
        };
        let mut out = Vec::new();
        Frame::Request(request).encode(&mut out);
        self.stream.write_all(&out).await?;
        self.stream.flush().await?;
        loop {
            match next_frame(&mut self.input)? {
                Some(Frame::Reply { correlation, reply }) if correlation == self.correlation => {
                    return Ok(Answer::Reply(reply));
                }
                Some(Frame::Goodbye { reply }) => return Ok(Answer::Goodbye(reply)),
                Some(_) => {}
                None if self.stream.read_buf(&mut self.input).await? > 0 => {}
                None => return Err(io::Error::other("the node closed the connection")),
            }
        }
    }
}
