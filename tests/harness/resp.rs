//! The RESP client of the tests, for Quorate and for Redis.
//!
//! It shares no code with the server, so an error in the server's encoding cannot hide itself.

use std::fmt;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;

use crate::inline_client::connect;
use crate::secret::SecretFile;
use crate::tls::Stream;
use crate::wait::poll;

/// A value of RESP2 or RESP3.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// `+OK`, without the `+`.
    Status(String),
    /// `-ERR …`, without the `-`.
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    /// A bulk string that begins with its format, such as `txt:`.
    Verbatim(Vec<u8>),
    /// The whole line of a nil: `_`, `$-1` or `*-1`.
    Nil(String),
    /// The whole line of a boolean, a double or a big number.
    Scalar(String),
    Array(Vec<Value>),
    Set(Vec<Value>),
    Push(Vec<Value>),
    /// Names and values, which alternate.
    Map(Vec<Value>),
}

impl Value {
    /// The elements of an aggregate. Other values have none.
    #[must_use]
    pub fn elements(&self) -> &[Self] {
        match self {
            Self::Array(elements) | Self::Set(elements) | Self::Push(elements) | Self::Map(elements) => {
                elements
            }
            _ => &[],
        }
    }

    /// Returns the contents without their types, joined by spaces, for example `1 a nil`. An error
    /// keeps its `-`.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Status(text) | Self::Scalar(text) => text.clone(),
            Self::Error(text) => format!("-{text}"),
            Self::Int(n) => n.to_string(),
            Self::Bulk(bytes) | Self::Verbatim(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Nil(_) => "nil".to_owned(),
            _ => self.elements().iter().map(Self::text).collect::<Vec<_>>().join(" "),
        }
    }
}

/// Shows the lines of the value, joined by spaces, for example `*3 :1 $1 a $-1`.
impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => write!(out, "+{text}"),
            Self::Error(text) => write!(out, "-{text}"),
            Self::Int(n) => write!(out, ":{n}"),
            Self::Bulk(bytes) => write!(out, "${} {}", bytes.len(), self.text()),
            Self::Verbatim(bytes) => write!(out, "={} {}", bytes.len(), self.text()),
            Self::Nil(line) | Self::Scalar(line) => write!(out, "{line}"),
            Self::Array(elements) => write!(out, "*{}", elements.len()),
            Self::Set(elements) => write!(out, "~{}", elements.len()),
            Self::Push(elements) => write!(out, ">{}", elements.len()),
            Self::Map(elements) => write!(out, "%{}", elements.len() / 2),
        }?;
        self.elements().iter().try_for_each(|element| write!(out, " {element}"))
    }
}

/// Returns the bytes of a request.
pub fn encode(words: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<u8> {
    let words: Vec<_> = words.into_iter().collect();
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in &words {
        let word = word.as_ref();
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// A connection that sends commands as RESP arrays. It uses RESP2 until it has sent `HELLO 3`.
///
/// A method with `try_` returns `None` if the connection is closed or times out. The others panic
/// then. All of them panic if the server sends something that is not RESP.
#[derive(Debug)]
pub struct RespClient {
    stream: BufReader<Stream>,
}

impl RespClient {
    /// Waits until the server listens, and connects.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        poll("a connection", || Self::try_new(address))
    }

    /// Connects. Returns `None` if the server does not listen.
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

    /// Sends a command without reading the reply.
    pub fn send(&mut self, words: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.stream.get_mut().write_all(&encode(words)).expect("the connection is open");
    }

    /// Sends all commands with one write, and then reads a reply for each.
    pub fn pipeline(
        &mut self,
        commands: impl IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
    ) -> Vec<Value> {
        self.try_pipeline(commands).expect("a reply for each command")
    }

    /// Sends all commands with one write, and then reads a reply for each.
    pub fn try_pipeline(
        &mut self,
        commands: impl IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
    ) -> Option<Vec<Value>> {
        let requests: Vec<Vec<u8>> = commands.into_iter().map(encode).collect();
        self.stream.get_mut().write_all(&requests.concat()).ok()?;
        requests.iter().map(|_| self.try_read()).collect()
    }

    /// Sends a command and reads the next value.
    pub fn ask(&mut self, words: impl IntoIterator<Item: AsRef<[u8]>>) -> Value {
        self.send(words);
        self.read()
    }

    /// Sends a command and reads the next value.
    pub fn try_ask(&mut self, words: impl IntoIterator<Item: AsRef<[u8]>>) -> Option<Value> {
        self.stream.get_mut().write_all(&encode(words)).ok()?;
        self.try_read()
    }

    /// Reads the next reply or push.
    pub fn read(&mut self) -> Value {
        self.try_read().expect("a reply")
    }

    /// Reads the next reply or push.
    pub fn try_read(&mut self) -> Option<Value> {
        read_value(&mut self.stream)
    }
}

/// Reads a reply or push. Returns `None` if the input fails, or ends before the value does.
pub fn read_value(input: &mut impl BufRead) -> Option<Value> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line).ok()?;
    let line = String::from_utf8_lossy(line.strip_suffix(b"\n")?);
    let line = line.strip_suffix('\r').expect("a line ends with CR LF");
    let (mark, rest) = line.split_at(1);
    let length = || rest.parse::<usize>().unwrap_or_else(|_| panic!("{line} has no length"));
    Some(match mark {
        _ if matches!(line, "_" | "$-1" | "*-1") => Value::Nil(line.to_owned()),
        "+" => Value::Status(rest.to_owned()),
        "-" => Value::Error(rest.to_owned()),
        ":" => Value::Int(rest.parse().expect("an integer")),
        "#" | "," | "(" => Value::Scalar(line.to_owned()),
        "$" => Value::Bulk(read_bytes(input, length())?),
        "=" => Value::Verbatim(read_bytes(input, length())?),
        "*" => Value::Array(read_elements(input, length())?),
        "~" => Value::Set(read_elements(input, length())?),
        ">" => Value::Push(read_elements(input, length())?),
        "%" => Value::Map(read_elements(input, 2 * length())?),
        _ => panic!("a reply of unknown type: {line}"),
    })
}

fn read_bytes(input: &mut impl BufRead, length: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; length + 2];
    input.read_exact(&mut bytes).ok()?;
    assert_eq!(bytes.split_off(length), b"\r\n", "a string has its announced length");
    Some(bytes)
}

fn read_elements(input: &mut impl BufRead, count: usize) -> Option<Vec<Value>> {
    (0..count).map(|_| read_value(input)).collect()
}
