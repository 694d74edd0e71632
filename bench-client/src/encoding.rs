//! Encodes requests and decodes replies, as RESP or as binary frames.

use bytes::{Bytes, BytesMut};
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::reply::Reply;

use crate::resp;
use crate::system_under_test::Disconnected;

/// A command: its name for RESP, and its number for binary frames (docs/protocol.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Verb(pub(crate) &'static str, pub(crate) u16);

/// The encoding of requests and replies.
#[derive(Debug)]
pub(crate) enum Encoding {
    /// Binary frames. The same `Frame` is used for each request, which avoids an allocation for the
    /// arguments.
    Binary(Frame),
    Resp,
}

impl Encoding {
    pub(crate) fn new(binary: bool) -> Self {
        if binary { Self::Binary(Frame::Request(RequestFrame::default())) } else { Self::Resp }
    }

    /// Appends a request to `output`. Binary replies contain its number.
    pub(crate) fn encode(&mut self, number: u64, verb: Verb, args: &[Bytes], output: &mut Vec<u8>) {
        match self {
            Self::Resp => resp::encode(verb.0, args, output),
            Self::Binary(frame) => {
                if let Frame::Request(request) = frame {
                    request.correlation = number;
                    request.opcode = verb.1;
                    request.args.clear();
                    request.args.extend_from_slice(args);
                }
                frame.encode(output);
            }
        }
    }

    /// Returns the next reply and the number of the request that it belongs to. RESP replies
    /// contain no number, but they come in the order of the requests. So for RESP the caller passes
    /// the number as `next`.
    pub(crate) fn decode(
        &self,
        input: &mut BytesMut,
        next: u64,
    ) -> Result<Option<(u64, Reply)>, Disconnected> {
        let invalid = |reason: String| Disconnected(format!("invalid reply: {reason}"));
        match self {
            Self::Resp => Ok(resp::decode(input).map_err(invalid)?.map(|reply| (next, reply))),
            Self::Binary(_) => match frame::decode(input) {
                Ok(None) => Ok(None),
                Ok(Some(Frame::Reply { correlation, reply })) => Ok(Some((correlation, reply))),
                Ok(Some(Frame::Goodbye { reply })) => {
                    let reason = reply.failure().map_or_else(String::new, ToString::to_string);
                    Err(Disconnected(format!("the server closed the connection: {reason}")))
                }
                Ok(Some(_)) => Err(invalid("a frame that is no reply".to_owned())),
                Err(error) => Err(invalid(error.to_string())),
            },
        }
    }
}
