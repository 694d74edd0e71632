//! What a connection may send before its client has logged in.
//!
//! Anyone who reaches the client port can run this code. So a request is refused as soon as it
//! announces too much, and only the arguments of a few commands are parsed.

use bytes::Bytes;

use crate::command::{Command, ConnectionCommand, Spec, parse_as};
use crate::frame::{RequestFrame, announced_bytes};
use crate::limits::{BEFORE_LOGIN_ARGS_MAX, BEFORE_LOGIN_BYTES_MAX};
use crate::reply::{Code, Failure};
use crate::resp::{RequestDecoder, TextRequest};

/// Why a connection may not send more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// The client has not logged in.
    Login,
    /// The client sends plain text from another machine, so it may not even log in.
    Tls,
}

impl Missing {
    /// The error for a request that is not allowed yet.
    #[must_use]
    pub fn failure(self) -> Failure {
        let text = match self {
            // Libraries for Redis recognize the first sentence.
            Self::Login => "Authentication required. Send AUTH user password, or HELLO 3 AUTH user password.",
            Self::Tls => {
                "this node accepts plain text only from its own machine; connect with TLS: rediss://, \
                 quorates:// or redis-cli --tls"
            }
        };
        Failure { code: Code::NoAuth, text: text.to_owned() }
    }

    /// Checks the size of the request that `decoder` has just returned. Without one, checks what
    /// the incomplete request in `buffer` announces.
    ///
    /// # Errors
    /// If it is too large. The connection must then be closed.
    pub fn check_text(
        self,
        request: Option<&TextRequest>,
        decoder: &RequestDecoder,
        buffer: &[u8],
    ) -> Result<(), Failure> {
        self.check_size(request.map_or_else(|| decoder.announced(buffer), |request| size(&request.args)))
    }

    /// Like `check_text`, for the binary protocol.
    ///
    /// # Errors
    /// If the request is too large.
    pub fn check_frame(self, request: Option<&RequestFrame>, buffer: &[u8]) -> Result<(), Failure> {
        self.check_size(request.map_or_else(|| (0, announced_bytes(buffer)), |request| size(&request.args)))
    }

    fn check_size(self, (words, bytes): (usize, usize)) -> Result<(), Failure> {
        if words <= BEFORE_LOGIN_ARGS_MAX && bytes <= BEFORE_LOGIN_BYTES_MAX {
            return Ok(());
        }
        let mut failure = self.failure();
        if self == Self::Login {
            failure.text += &format!(
                " Until then, a request can have at most {BEFORE_LOGIN_ARGS_MAX} words and \
                 {BEFORE_LOGIN_BYTES_MAX} bytes."
            );
        }
        Err(failure)
    }

    /// Parses the arguments of a command, if it is allowed.
    ///
    /// # Errors
    /// If it is not allowed, or its arguments are invalid.
    pub fn parse(self, spec: &'static Spec, args: &[Bytes]) -> Result<Command, Failure> {
        match (spec.name, self) {
            ("PING" | "READY" | "QUIT", _) | ("AUTH" | "RESET", Self::Login) => parse_as(spec, args),
            // As in Redis, HELLO describes the server only after a login.
            ("HELLO", Self::Login) => match parse_as(spec, args)? {
                Command::Connection(ConnectionCommand::Hello { auth: None, .. }) => Err(self.failure()),
                command => Ok(command),
            },
            _ => Err(self.failure()),
        }
    }
}

fn size(words: &[Bytes]) -> (usize, usize) {
    (words.len(), words.iter().map(Bytes::len).sum())
}
