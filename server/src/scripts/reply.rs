//! The reply of a script. It can have forms of RESP that no command has.

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{self, Dialect};

/// What a script has returned.
#[derive(Debug)]
pub(super) enum ScriptReply {
    /// A value that a command can have too.
    Plain(Reply),
    /// A simple string with any text.
    Status(Bytes),
    Boolean(bool),
    /// The digits of a floating-point number.
    Double(Bytes),
    BigNumber(Bytes),
    /// A format of three letters, such as `txt`, and a text.
    Verbatim([u8; 3], Bytes),
    Array(Vec<ScriptReply>),
    Set(Vec<ScriptReply>),
    Map(Vec<(ScriptReply, ScriptReply)>),
}

impl ScriptReply {
    /// Returns the bytes for a client with this dialect.
    pub(super) fn encode(self, dialect: Dialect) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Status(_) => self.put_resp(Dialect::Resp2, &mut out),
            _ if dialect == Dialect::Inline => resp::encode(dialect, &self.into_plain(), &mut out),
            _ => self.put_resp(dialect, &mut out),
        }
        out.into()
    }

    fn put_resp(self, dialect: Dialect, out: &mut Vec<u8>) {
        let is_resp3 = dialect == Dialect::Resp3;
        match self {
            Self::Status(text) => put_line(b'+', &text, out),
            Self::Boolean(value) if is_resp3 => put_line(b'#', if value { b"t" } else { b"f" }, out),
            Self::Double(digits) if is_resp3 => put_line(b',', &digits, out),
            Self::BigNumber(digits) if is_resp3 => put_line(b'(', &digits, out),
            Self::Verbatim(format, text) if is_resp3 => {
                put_length(b'=', 4 + text.len(), out);
                for part in &[&format[..], b":", &text, b"\r\n"] {
                    out.extend_from_slice(part);
                }
            }
            Self::Set(values) if is_resp3 => {
                put_length(b'~', values.len(), out);
                for value in values {
                    value.put_resp(dialect, out);
                }
            }
            Self::Array(values) | Self::Set(values) => {
                put_length(b'*', values.len(), out);
                for value in values {
                    value.put_resp(dialect, out);
                }
            }
            Self::Map(pairs) => {
                let (mark, length) = if is_resp3 { (b'%', pairs.len()) } else { (b'*', 2 * pairs.len()) };
                put_length(mark, length, out);
                for value in pairs.into_iter().flat_map(<[_; 2]>::from) {
                    value.put_resp(dialect, out);
                }
            }
            scalar => resp::encode(dialect, &scalar.into_plain(), out),
        }
    }

    /// Returns the nearest form that a command can have.
    fn into_plain(self) -> Reply {
        match self {
            Self::Plain(reply) => reply,
            Self::Boolean(value) => Reply::Int(value.into()),
            Self::Status(text) | Self::Double(text) | Self::BigNumber(text) | Self::Verbatim(_, text) => {
                Reply::Bulk(text)
            }
            Self::Array(values) | Self::Set(values) => {
                Reply::Array(values.into_iter().map(Self::into_plain).collect())
            }
            Self::Map(pairs) => Reply::Map(
                pairs.into_iter().map(|(name, value)| (name.into_plain(), value.into_plain())).collect(),
            ),
        }
    }
}

fn put_length(mark: u8, length: usize, out: &mut Vec<u8>) {
    put_line(mark, length.to_string().as_bytes(), out);
}

/// Line breaks become spaces, because they would end the value.
fn put_line(mark: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(mark);
    out.extend(text.iter().map(|&byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}
