//! The text protocols: decodes RESP and inline requests, encodes RESP2, RESP3 and inline replies.
//!
//! `RequestDecoder` decodes requests from a read buffer, and `encode` encodes a reply. A connection
//! may mix RESP requests and inline requests, as in Redis.
//!
//! Invariants:
//! - The decoding time is proportional to the length of the input, even if each byte arrives
//!   separately. The decoder removes each complete argument from the buffer at once and never
//!   searches the same bytes twice for a line end.
//! - Memory is allocated only for bytes that have arrived, never for an announced length.
//!   `ARGS_MAX`, `REQUEST_MAX` and `INLINE_MAX` limit the size of a request.
//!
//! Source: the Redis serialization protocol specification (RESP2, RESP3).

use core::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use nom::character::streaming::{char, crlf, i64 as integer};
use nom::sequence::delimited;
use nom::{IResult, Parser};

use crate::command::find;
use crate::limits::{ARGS_MAX, INLINE_MAX, NAME_MAX, REQUEST_MAX};
use crate::line::{self, LineFault};
use crate::reply::Reply;
use crate::telnet::{self, Telnet};

/// The maximum length of a RESP line that announces a length, such as `$5\r\n`.
const LENGTH_LINE_MAX: usize = 32;

/// The memory that an argument of a request takes in addition to its bytes. The factor is 2 because
/// the capacity of a `Vec` may be twice its length.
const ELEMENT_BYTES: usize = 2 * size_of::<Bytes>();

/// One call of `RequestDecoder::decode` skips about this many bytes of empty requests.
const SKIPPED_BYTES_MAX: usize = 2 * INLINE_MAX;
/// `take_short_array` takes requests with at most this many words.
const SHORT_ARRAY_ARGS_MAX: usize = 12;
/// `copy_args` gives each argument its own memory, up to this number of them.
const SEPARATE_ARGS_MAX: usize = 1024;

/// The reason why a request is invalid. If Redis has the same error, the text is the same. The
/// connection is closed after such a request, except after `Line`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtocolError {
    /// The length of an array is not a number or exceeds `ARGS_MAX`.
    MultibulkLength,
    /// The length of a bulk string is not a number, is negative, or exceeds `REQUEST_MAX`.
    BulkLength,
    /// An element of a request does not start with `$`, as a bulk string must, but with this byte.
    ExpectedBulk(u8),
    /// A bulk string does not end with CR LF.
    BulkEnd,
    /// The arguments of a request exceed `REQUEST_MAX` in total.
    RequestTooLong,
    /// A line exceeds `INLINE_MAX`.
    LineTooLong,
    /// A line cannot be split into words. The decoder has removed it, and can go on.
    Line {
        /// What is wrong.
        fault: LineFault,
        /// The command that the line begins with.
        command: Option<&'static str>,
    },
    /// An HTTP request. It is rejected so that a web page cannot send commands through a browser.
    Http,
}

impl core::fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::MultibulkLength => write!(f, "Protocol error: invalid multibulk length"),
            Self::BulkLength => write!(f, "Protocol error: invalid bulk length"),
            Self::ExpectedBulk(byte) => {
                write!(f, "Protocol error: expected '$', got '{}'", byte.escape_ascii())
            }
            Self::BulkEnd => write!(f, "Protocol error: a bulk string does not end with CR LF"),
            Self::RequestTooLong => write!(f, "Protocol error: the request is over {REQUEST_MAX} bytes"),
            Self::LineTooLong => write!(f, "Protocol error: too big inline request"),
            Self::Line { fault, .. } => write!(f, "syntax error: {fault}"),
            Self::Http => write!(f, "Protocol error: this port does not speak HTTP"),
        }
    }
}

impl std::error::Error for ProtocolError {}

/// A request of a text connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextRequest {
    /// The name of the command and its arguments; never empty.
    pub args: Vec<Bytes>,
    /// True if the client sent the request as a line of text, not as a RESP array.
    pub inline: bool,
}

/// A request in RESP of which only the first arguments have arrived.
#[derive(Debug)]
struct Partial {
    missing: usize,
    args: Vec<Bytes>,
    /// The total length of all `args`, in bytes.
    bytes: usize,
    /// The number of `args`, counted from the first, that were copied out of the read buffer. The
    /// others share the memory of the buffer.
    detached: usize,
}

/// Decodes the requests of one text connection.
#[derive(Debug, Default)]
pub struct RequestDecoder {
    /// Boxed, because neither an idle connection nor a short request needs it.
    partial: Option<Box<Partial>>,
    /// The number of bytes at the front of the buffer that contain no line end. The next search
    /// starts after them.
    scanned: usize,
    /// The state of the Telnet decoder after it has processed the `scanned` bytes.
    telnet: Telnet,
    is_interrupted: bool,
}

/// Replaces arguments by copies, which do not keep the read buffer in memory. Very many share
/// one copy, because a million allocations would delay other clients.
pub fn copy_args(args: &mut [Bytes]) {
    if args.len() <= SEPARATE_ARGS_MAX {
        return args.iter_mut().for_each(|arg| *arg = Bytes::copy_from_slice(arg));
    }
    let mut copy = Bytes::from(args.concat());
    args.iter_mut().for_each(|arg| *arg = copy.split_to(arg.len()));
}

/// Recognizes a complete `GET key` in RESP at the front of a buffer. This is faster than
/// `RequestDecoder`, and GET is the most frequent request.
///
/// Returns the position of the key and the end of the request. Returns `None` if the request is
/// incomplete or another command. The caller must then use `RequestDecoder`.
#[must_use]
pub fn peek_get(buffer: &[u8]) -> Option<(Range<usize>, usize)> {
    peek_name(buffer, 0, b"*2\r\n$3\r\nGET\r\n$")
}

/// Like `peek_get`, for `HGET key field`. Returns the key, the field and the end of the request.
#[must_use]
pub fn peek_hget(buffer: &[u8]) -> Option<(&[u8], &[u8], usize)> {
    let (key, end) = peek_name(buffer, 0, b"*3\r\n$4\r\nHGET\r\n$")?;
    let (field, end) = peek_name(buffer, end, b"$")?;
    Some((&buffer[key], &buffer[field], end))
}

/// Recognizes `head` at the position `start`, and then a name with its length.
#[inline(always)]
fn peek_name(buffer: &[u8], start: usize, head: &[u8]) -> Option<(Range<usize>, usize)> {
    let digits = start + head.len();
    let found = buffer.get(start..digits)?;
    if found != head && !found.eq_ignore_ascii_case(head) {
        return None;
    }
    let (mut at, mut length) = (digits, 0);
    while let Some(digit @ b'0'..=b'9') = buffer.get(at) {
        length = 10 * length + usize::from(digit - b'0');
        at += 1;
        // Many leading zeros are left to the decoder, which limits the line.
        if length > NAME_MAX || at > digits + 8 {
            return None;
        }
    }
    let key = at + 2..at + 2 + length;
    let ends = buffer.get(at..at + 2)? == b"\r\n" && buffer.get(key.end..key.end + 2)? == b"\r\n";
    (ends && length > 0).then(|| (key.clone(), key.end + 2))
}

impl RequestDecoder {
    /// Returns true if the next byte in the buffer begins a new request, and does not continue an
    /// incomplete one.
    #[must_use]
    pub fn is_between(&self) -> bool {
        self.partial.is_none() && self.scanned == 0
    }

    /// Returns true if the last `decode` stopped after many empty requests, such as blank lines.
    /// The buffer may still contain a complete request.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Appends the answers to the Telnet sequences that `decode` has removed since the last call.
    #[inline]
    pub fn write_telnet_answers(&mut self, output: &mut Vec<u8>) {
        self.telnet.write_answers(output);
    }

    /// The memory that the arguments of an incomplete request take, as far as they have arrived, in
    /// bytes.
    #[must_use]
    pub fn held(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.bytes + ELEMENT_BYTES * partial.args.len())
    }

    /// The number of words and of bytes that an incomplete request will have at least. `buffer` is
    /// what `decode` has left.
    #[must_use]
    pub fn announced(&self, buffer: &[u8]) -> (usize, usize) {
        let Some(partial) = &self.partial else { return (0, buffer.len()) };
        let next = peek_length(b'$', buffer, ProtocolError::BulkLength).ok().flatten();
        let next_bytes = next.and_then(|(_, length)| usize::try_from(length).ok()).unwrap_or(0);
        (partial.args.len() + partial.missing, partial.bytes + next_bytes)
    }

    /// Copies the arguments of an incomplete request, as far as they have arrived, out of the read
    /// buffer. Otherwise each argument would keep the whole buffer in memory until the request is
    /// complete.
    ///
    /// To save time, the function does nothing if it would copy at most `few` arguments.
    pub fn detach(&mut self, few: usize) {
        let Some(partial) =
            self.partial.as_mut().filter(|partial| partial.args.len() > partial.detached + few)
        else {
            return;
        };
        copy_args(&mut partial.args[partial.detached..]);
        partial.detached = partial.args.len();
    }

    /// Removes the next request from the front of `buffer`. Returns `None` if not all its bytes
    /// have arrived, or if it `is_interrupted`.
    ///
    /// # Errors
    /// When the request is invalid.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<TextRequest>, ProtocolError> {
        let initial_bytes = buffer.len();
        loop {
            self.is_interrupted = initial_bytes - buffer.len() > SKIPPED_BYTES_MAX;
            if self.is_interrupted {
                return Ok(None);
            }
            if self.partial.is_some() {
                return self.elements(buffer);
            }
            match buffer.first() {
                None => return Ok(None),
                Some(b'*') => {
                    if let Some(args) = take_short_array(buffer) {
                        return Ok(Some(TextRequest { args, inline: false }));
                    }
                    let Some(count) = length_line(b'*', buffer, ProtocolError::MultibulkLength)? else {
                        return Ok(None);
                    };
                    if count > ARGS_MAX as i64 {
                        return Err(ProtocolError::MultibulkLength);
                    }
                    // An empty or null array is ignored, as in Redis.
                    if let Ok(missing @ 1..) = usize::try_from(count) {
                        self.partial =
                            Some(Box::new(Partial { missing, args: Vec::new(), bytes: 0, detached: 0 }));
                    }
                }
                Some(_) => match self.line(buffer)? {
                    None => return Ok(None),
                    Some(args) if args.is_empty() => {}
                    Some(args) => return Ok(Some(TextRequest { args, inline: true })),
                },
            }
        }
    }

    fn elements(&mut self, buffer: &mut BytesMut) -> Result<Option<TextRequest>, ProtocolError> {
        let partial = self.partial.as_mut().expect("the caller has checked it");
        while partial.missing > 0 {
            let Some(&first) = buffer.first() else { return Ok(None) };
            if first != b'$' {
                return Err(ProtocolError::ExpectedBulk(first));
            }
            let Some((header, length)) = peek_length(b'$', buffer, ProtocolError::BulkLength)? else {
                return Ok(None);
            };
            let length = usize::try_from(length).map_err(|_| ProtocolError::BulkLength)?;
            if length > REQUEST_MAX {
                return Err(ProtocolError::BulkLength);
            }
            if partial.bytes + length > REQUEST_MAX {
                return Err(ProtocolError::RequestTooLong);
            }
            if buffer.len() < header + length + 2 {
                return Ok(None);
            }
            if &buffer[header + length..][..2] != b"\r\n" {
                return Err(ProtocolError::BulkEnd);
            }
            buffer.advance(header);
            partial.args.push(buffer.split_to(length).freeze());
            buffer.advance(2);
            partial.bytes += length;
            partial.missing -= 1;
        }
        let args = self.partial.take().expect("the array is complete").args;
        Ok(Some(TextRequest { args, inline: false }))
    }

    fn line(&mut self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let Some(end) = self.telnet.find_end(buffer, self.scanned) else {
            self.scanned = buffer.len();
            return if buffer.len() > INLINE_MAX { Err(ProtocolError::LineTooLong) } else { Ok(None) };
        };
        let line = buffer.split_to(end + 1);
        self.scanned = 0;
        if line.len() > INLINE_MAX {
            return Err(ProtocolError::LineTooLong);
        }
        let text = self.telnet.text_of(&line[..end]);
        let start = line::trim_start(text.as_deref().unwrap_or(&line));
        let verb = start.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        let begins_with = |word: &[u8]| start.get(..5).is_some_and(|it| it.eq_ignore_ascii_case(word));
        if begins_with(b"POST ") || begins_with(b"HOST:") {
            return Err(ProtocolError::Http);
        }
        let words = text.as_deref().ok_or(LineFault::MaybeTelnet).and_then(line::words);
        words
            .map(Some)
            .map_err(|fault| ProtocolError::Line { fault, command: find(verb).map(|spec| spec.name) })
    }

    /// Returns true if `buffer`, which `decode` has left, is the beginning of a command in a line.
    #[must_use]
    pub fn has_unended_line(&self, buffer: &[u8]) -> bool {
        self.scanned > 0 && line::trim_start(buffer).first().is_some_and(|byte| *byte != telnet::IAC)
    }
}

fn length(mark: u8) -> impl Fn(&[u8]) -> IResult<&[u8], i64> {
    move |input| delimited(char(char::from(mark)), integer, crlf).parse(input)
}

/// Removes a valid request with few arguments that has arrived completely, as most have. It is
/// examined in place, and the buffer is divided once. Leaves any other input as it is.
#[inline]
fn take_short_array(buffer: &mut BytesMut) -> Option<Vec<Bytes>> {
    let (mut rest, count) = usual_length(b'*', buffer).filter(|(_, count)| *count > 0)?;
    let mut places = [(0, 0); SHORT_ARRAY_ARGS_MAX];
    let places = places.get_mut(..count)?;
    for place in &mut *places {
        let (arg, length) = usual_length(b'$', rest)?;
        *place = (buffer.len() - arg.len(), length);
        rest = arg.get(length..)?.strip_prefix(b"\r\n")?;
    }
    let end = Some(buffer.len() - rest.len()).filter(|end| *end <= REQUEST_MAX)?;
    let request = buffer.split_to(end).freeze();
    Some(places.iter().map(|&(start, length)| request.slice(start..start + length)).collect())
}

/// Parses a complete line with a length of up to six digits, ten times as fast as `length` does.
/// Returns the input after the line, and the length.
#[inline(always)]
fn usual_length(mark: u8, buffer: &[u8]) -> Option<(&[u8], usize)> {
    let [first, digit @ b'0'..=b'9', rest @ ..] = buffer else { return None };
    let (mut rest, mut value) = ((*first == mark).then_some(rest)?, usize::from(digit & 15));
    for _ in 0..6 {
        match rest {
            [b'\r', b'\n', tail @ ..] => return Some((tail, value)),
            [digit @ b'0'..=b'9', tail @ ..] => (rest, value) = (tail, 10 * value + usize::from(digit & 15)),
            _ => break,
        }
    }
    None
}

/// Parses a line that announces a length, such as `$5\r\n`, without removing it from the buffer.
/// Returns the length of the line itself and the announced length.
fn peek_length(mark: u8, buffer: &[u8], error: ProtocolError) -> Result<Option<(usize, i64)>, ProtocolError> {
    if let Some((rest, value)) = usual_length(mark, buffer) {
        return Ok(Some((buffer.len() - rest.len(), value as i64)));
    }
    match length(mark)(buffer) {
        Ok((rest, value)) if buffer.len() - rest.len() <= LENGTH_LINE_MAX => {
            Ok(Some((buffer.len() - rest.len(), value)))
        }
        Err(nom::Err::Incomplete(_)) if buffer.len() < LENGTH_LINE_MAX => Ok(None),
        _ => Err(error),
    }
}

/// Parses a line that announces a length, such as `*2\r\n`, and removes it from the buffer. Returns
/// the announced length.
fn length_line(mark: u8, buffer: &mut BytesMut, error: ProtocolError) -> Result<Option<i64>, ProtocolError> {
    let Some((line, value)) = peek_length(mark, buffer, error)? else { return Ok(None) };
    buffer.advance(line);
    Ok(Some(value))
}

/// The encoding of replies on a text connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Dialect {
    /// Readable text, one value on each line.
    #[default]
    Inline,
    /// RESP2.
    Resp2,
    /// RESP3.
    Resp3,
}

impl Dialect {
    /// Returns true if the server can send messages that are neither replies nor live messages
    /// (PUBLISH), for example queue messages of SUB. RESP2 has no format for them.
    #[must_use]
    pub fn has_pushes(self) -> bool {
        self != Self::Resp2
    }
}

/// Encodes a reply and appends it to `out`.
pub fn encode(dialect: Dialect, reply: &Reply, out: &mut Vec<u8>) {
    match dialect {
        // Status replies are sent as in RESP, because health checks such as those of HAProxy send
        // `PING` as a line and expect `+PONG`.
        Dialect::Inline if matches!(reply, Reply::Status(_)) => resp(false, reply, out),
        Dialect::Inline => inline(reply, 0, out),
        Dialect::Resp2 | Dialect::Resp3 => resp(dialect == Dialect::Resp3, reply, out),
    }
}

/// Encodes the value of a key, or nil, and appends it to `out`.
pub fn encode_value(dialect: Dialect, value: Option<&[u8]>, out: &mut Vec<u8>) {
    match value {
        Some(value) if dialect != Dialect::Inline => {
            out.reserve(value.len() + 24);
            head(b'$', value.len(), out);
            out.extend_from_slice(value);
            out.extend_from_slice(b"\r\n");
        }
        Some(value) => encode(dialect, &Reply::Bulk(Bytes::copy_from_slice(value)), out),
        None => encode(dialect, &Reply::Nil, out),
    }
}

/// Encodes a message that is not a reply, for example one of a subscription, and appends it to
/// `out`.
pub fn encode_push(dialect: Dialect, values: &[Reply], out: &mut Vec<u8>) {
    match dialect {
        Dialect::Inline => {
            if let [words @ .., map @ Reply::Map(_)] = values {
                encode_push(dialect, words, out);
                return encode(dialect, &on_one_line(map), out);
            }
            for (at, value) in values.iter().enumerate() {
                if at > 0 {
                    out.push(b' ');
                }
                scalar(&on_one_line(value), out);
            }
            out.extend_from_slice(b"\r\n");
        }
        Dialect::Resp2 | Dialect::Resp3 => {
            head(if dialect == Dialect::Resp3 { b'>' } else { b'*' }, values.len(), out);
            values.iter().for_each(|value| resp(dialect == Dialect::Resp3, value, out));
        }
    }
}

/// Quotes the values with line breaks, so that one pushed message cannot look like several.
fn on_one_line(reply: &Reply) -> Reply {
    match reply {
        Reply::Bulk(bytes) if line::has_line_break(bytes) => Reply::text(line::quoted(bytes)),
        Reply::Array(values) => Reply::Array(values.iter().map(on_one_line).collect()),
        Reply::Map(pairs) => {
            Reply::Map(pairs.iter().map(|(name, value)| (on_one_line(name), on_one_line(value))).collect())
        }
        other => other.clone(),
    }
}

fn head(mark: u8, number: usize, out: &mut Vec<u8>) {
    out.push(mark);
    decimal(number as u64, out);
    out.extend_from_slice(b"\r\n");
}

fn decimal(mut number: u64, out: &mut Vec<u8>) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + u8::try_from(number % 10).expect("a digit fits u8");
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}

fn signed(number: i64, out: &mut Vec<u8>) {
    if number < 0 {
        out.push(b'-');
    }
    decimal(number.unsigned_abs(), out);
}

/// Appends the text of an error and replaces line breaks by spaces, because a line break ends an
/// error in RESP.
fn one_line(text: &str, out: &mut Vec<u8>) {
    out.extend(text.bytes().map(|byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte }));
}

fn resp(is_resp3: bool, reply: &Reply, out: &mut Vec<u8>) {
    match reply {
        Reply::Nil => out.extend_from_slice(if is_resp3 { b"_\r\n" } else { b"$-1\r\n" }),
        Reply::Status(word) => {
            out.push(b'+');
            out.extend_from_slice(word.as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        Reply::Int(number) => {
            out.push(b':');
            signed(*number, out);
            out.extend_from_slice(b"\r\n");
        }
        Reply::Bulk(bytes) => {
            head(b'$', bytes.len(), out);
            out.extend_from_slice(bytes);
            out.extend_from_slice(b"\r\n");
        }
        Reply::Error(failure) => {
            out.push(b'-');
            one_line(&failure.to_string(), out);
            out.extend_from_slice(b"\r\n");
        }
        Reply::Array(values) => {
            head(b'*', values.len(), out);
            values.iter().for_each(|value| resp(is_resp3, value, out));
        }
        Reply::Map(pairs) => {
            if is_resp3 {
                head(b'%', pairs.len(), out);
            } else {
                head(b'*', 2 * pairs.len(), out);
            }
            for (name, value) in pairs {
                resp(is_resp3, name, out);
                resp(is_resp3, value, out);
            }
        }
    }
}

/// Encodes a value that fits on one line, without the line end.
fn scalar(reply: &Reply, out: &mut Vec<u8>) {
    match reply {
        Reply::Nil => out.extend_from_slice(b"(nil)"),
        Reply::Status(word) => out.extend_from_slice(word.as_bytes()),
        Reply::Int(number) => signed(*number, out),
        Reply::Bulk(bytes) => out.extend_from_slice(bytes),
        Reply::Error(failure) => {
            out.push(b'-');
            one_line(&failure.to_string(), out);
        }
        Reply::Array(_) | Reply::Map(_) => out.extend_from_slice(b"(empty)"),
    }
}

/// Encodes a reply as readable text.
///
/// Nested values are indented below their number or name. A nested array of simple values is
/// written on one line.
fn inline(reply: &Reply, depth: usize, out: &mut Vec<u8>) {
    match reply {
        Reply::Array(values) if !values.is_empty() => {
            for (at, value) in values.iter().enumerate() {
                indent(depth, out);
                decimal(at as u64 + 1, out);
                out.push(b')');
                nested(value, depth, out);
            }
        }
        Reply::Map(pairs) if !pairs.is_empty() => {
            for (name, value) in pairs {
                indent(depth, out);
                scalar(name, out);
                out.push(b':');
                nested(value, depth, out);
            }
        }
        other => {
            indent(depth, out);
            scalar(other, out);
            out.extend_from_slice(b"\r\n");
        }
    }
}

fn nested(value: &Reply, depth: usize, out: &mut Vec<u8>) {
    match value {
        Reply::Array(values) if !values.is_empty() && values.iter().all(is_scalar) => {
            for value in values {
                out.push(b' ');
                scalar(value, out);
            }
            out.extend_from_slice(b"\r\n");
        }
        Reply::Array(values) if !values.is_empty() => {
            out.extend_from_slice(b"\r\n");
            inline(value, depth + 1, out);
        }
        Reply::Map(pairs) if !pairs.is_empty() => {
            out.extend_from_slice(b"\r\n");
            inline(value, depth + 1, out);
        }
        other => {
            out.push(b' ');
            scalar(other, out);
            out.extend_from_slice(b"\r\n");
        }
    }
}

fn is_scalar(reply: &Reply) -> bool {
    !matches!(reply, Reply::Array(_) | Reply::Map(_))
}

fn indent(depth: usize, out: &mut Vec<u8>) {
    out.resize(out.len() + 3 * depth, b' ');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(bytes: &[u8], step: usize) -> Result<Vec<TextRequest>, ProtocolError> {
        let mut decoder = RequestDecoder::default();
        let mut buffer = BytesMut::new();
        let mut requests = Vec::new();
        for piece in bytes.chunks(step) {
            buffer.extend_from_slice(piece);
            while let Some(request) = decoder.decode(&mut buffer)? {
                requests.push(request);
            }
        }
        assert!(buffer.is_empty(), "nothing is left over");
        Ok(requests)
    }

    #[test]
    fn a_complete_get_is_recognized() {
        let whole = b"*2\r\n$3\r\ngEt\r\n$5\r\nk\r\nxy\r\nrest";
        assert_eq!(peek_get(whole), Some((17..22, 24)));
        for end in 0..24 {
            assert_eq!(peek_get(&whole[..end]), None, "{end} bytes");
        }
        for other in [
            "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n",
            "*3\r\n$3\r\nGET\r\n$1\r\nk\r\n",
            "*2\r\n$3\r\nGET\r\n$0\r\n\r\n",
            "*2\r\n$3\r\nGET\r\n$-1\r\nk\r\n",
            "*2\r\n$3\r\nGET\r\n$2\r\nkkk\r\n",
            "*2\r\n$3\r\nGET\r\n$1025\r\nk\r\n",
            "*2\r\n$3\r\nGET\r\n$99999999999999999999999\r\nk\r\n",
            "GET k\r\n",
        ] {
            assert_eq!(peek_get(other.as_bytes()), None, "{other:?}");
        }
    }

    fn text(request: &TextRequest) -> Vec<String> {
        request.args.iter().map(|arg| arg.escape_ascii().to_string()).collect()
    }

    #[test]
    fn requests_are_decoded_from_pieces_of_any_size() {
        let bytes =
            b"PING\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*0\r\n\r\n*-1\r\nset \"a b\" 'c\\'d' \"\\x00\\n\"\n";
        for step in 1..bytes.len() {
            let requests = all(bytes, step).expect("all requests are valid");
            let texts: Vec<_> = requests.iter().map(text).collect();
            assert_eq!(texts, [vec!["PING"], vec!["GET", "k"], vec!["set", "a b", "c\\'d", "\\x00\\n"]]);
            assert_eq!(requests.iter().map(|r| r.inline).collect::<Vec<_>>(), [true, false, true]);
        }
    }

    #[test]
    fn an_invalid_request_is_rejected_with_its_reason() {
        let quotes = ProtocolError::Line { fault: LineFault::Quotes, command: Some("SET") };
        let cases: [(&[u8], ProtocolError); 12] = [
            (b"*x\r\n", ProtocolError::MultibulkLength),
            (b"*9999999999\r\n", ProtocolError::MultibulkLength),
            (b"*1\r\n!1\r\n", ProtocolError::ExpectedBulk(b'!')),
            (b"*1\r\n$-1\r\n", ProtocolError::BulkLength),
            (b"*1\r\n$99999999999\r\n", ProtocolError::BulkLength),
            (b"*1\r\n$x\r\n", ProtocolError::BulkLength),
            (b"*1\r\n$1\r\nabc", ProtocolError::BulkEnd),
            (b"set \"a\n", quotes),
            (b"set 'a\n", quotes),
            (b"set \"a\"b\n", quotes),
            (b"POST / HTTP/1.1\r\n", ProtocolError::Http),
            (b"Host: localhost\r\n", ProtocolError::Http),
        ];
        for (bytes, error) in cases {
            assert_eq!(all(bytes, 1), Err(error), "{}", bytes.escape_ascii());
        }
        assert_eq!(all(&[b'a'; INLINE_MAX + 1], 4096), Err(ProtocolError::LineTooLong));
        assert_eq!(all(&[b"*".as_slice(), &[b'1'; 40]].concat(), 1), Err(ProtocolError::MultibulkLength));
    }

    #[test]
    fn telnet_negotiation_is_removed_from_pieces_of_any_size() {
        let ten_rows = b"\xff\xfa\x1f\x00\x50\x00\x0a\xff\xf0";
        let with_iac = b"\xff\xfa\x1f\xff\xff\xff\xff\xff\xf0";
        let bytes = [
            &b"\xff\xfd\x03\xff\xfb\x18PING\r\n\xff\xf4\r\n"[..],
            ten_rows,
            b"PI",
            with_iac,
            b"NG\r",
            b"\xff\xf1\nECHO a\xff\xffb\n\xff\xfb\x0aECHO \xffc\xff\r\n",
        ]
        .concat();
        for step in 1..bytes.len() {
            let requests = all(&bytes, step).expect("the input is valid");
            let texts: Vec<_> = requests.iter().map(text).collect();
            assert_eq!(
                texts,
                [vec!["PING"], vec!["PING"], vec!["ECHO", "a\\xffb"], vec!["ECHO", "\\xffc\\xff"]]
            );
        }
    }

    #[test]
    fn telnet_is_answered_once_and_never_within_an_array() {
        let bytes = b"\xff\xed\xff\xfd\x06*1\r\n$3\r\n\xff\xfd\x06\r\n\xff\xfe\x01A\xff\xfb\x0aB\xff\xff\xf6\n\xff\xf6";
        for step in 1..=bytes.len() {
            let mut decoder = RequestDecoder::default();
            let (mut buffer, mut words, mut answers) = (BytesMut::new(), Vec::new(), Vec::new());
            for piece in bytes.chunks(step) {
                buffer.extend_from_slice(piece);
                while let Some(request) = decoder.decode(&mut buffer).expect("the input is valid") {
                    words.extend(request.args);
                }
                decoder.write_telnet_answers(&mut answers);
            }
            assert_eq!(words, [&b"\xff\xfd\x06"[..], b"AB\xff\xf6"]);
            assert_eq!(answers, b"\xff\xfb\x06\xff\xfe\x0a[yes] ");
        }
    }

    #[test]
    fn endless_telnet_negotiation_is_rejected() {
        for step in [1000, 1 << 20] {
            let endless = [&b"\xff\xfa"[..], &[b'\n'; INLINE_MAX]].concat();
            assert_eq!(all(&endless, step), Err(ProtocolError::LineTooLong), "{step} bytes at a time");
        }
    }

    #[test]
    fn a_large_array_that_arrives_byte_by_byte_takes_linear_time() {
        let mut bytes = b"*100000\r\n".to_vec();
        (0..100_000).for_each(|_| bytes.extend_from_slice(b"$1\r\nx\r\n"));
        let mut decoder = RequestDecoder::default();
        let mut buffer = BytesMut::new();
        let mut examined = 0;
        let mut done = None;
        for byte in bytes {
            buffer.extend_from_slice(&[byte]);
            examined += buffer.len();
            if let Some(request) = decoder.decode(&mut buffer).expect("the input is valid") {
                done = Some(request);
            }
        }
        assert_eq!(done.expect("the request is complete").args.len(), 100_000);
        assert!(examined < 10_000_000, "{examined} bytes were examined");
    }

    #[test]
    fn replies_are_encoded_in_every_dialect() {
        let reply = Reply::Array(vec![
            Reply::Int(-7),
            Reply::Nil,
            Reply::Array(vec![Reply::text("a"), Reply::Int(1)]),
            Reply::Map(vec![(Reply::text("name"), Reply::OK)]),
            Reply::error(crate::reply::Code::Err, "two\r\nlines"),
            Reply::Array(vec![]),
        ]);
        let written = |dialect| {
            let mut out = Vec::new();
            encode(dialect, &reply, &mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            written(Dialect::Resp2),
            "*6\r\n:-7\r\n$-1\r\n*2\r\n$1\r\na\r\n:1\r\n*2\r\n$4\r\nname\r\n+OK\r\n-ERR two  lines\r\n*0\r\n"
        );
        assert_eq!(
            written(Dialect::Resp3),
            "*6\r\n:-7\r\n_\r\n*2\r\n$1\r\na\r\n:1\r\n%1\r\n$4\r\nname\r\n+OK\r\n-ERR two  lines\r\n*0\r\n"
        );
        assert_eq!(
            written(Dialect::Inline),
            "1) -7\r\n2) (nil)\r\n3) a 1\r\n4)\r\n   name: OK\r\n5) -ERR two  lines\r\n6) (empty)\r\n"
        );
    }
}
