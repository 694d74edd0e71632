//! Turns the commands of a transcript into bytes, and the bytes of replies into lines.

use bytes::BytesMut;
use quorate_harness::raw_connection::{encoded, request};
use quorate_harness::resp::{encode, read_value};
use quorate_protocol::frame::{Frame, RequestFrame, decode};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::resp::Dialect;

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Inline,
    Resp,
    Binary,
}

impl Protocol {
    pub(super) fn encode(self, commands: &str) -> Vec<u8> {
        if let Some(script) = commands.strip_prefix("lua ") {
            return encode(["EVAL", &script.replace('⏎', "\n"), "0"]);
        }
        let bytes = |command: String| match self {
            Self::Inline => format!("{command}\r\n").into_bytes(),
            Self::Resp => encode(command.split(' ').map(|word| if word == "\"\"" { "" } else { word })),
            Self::Binary => encoded(frame(&command)),
        };
        let repeated = |command: &str| expand_range(command).unwrap_or_else(|| vec![command.to_owned()]);
        commands.split("; ").flat_map(repeated).flat_map(bytes).collect()
    }

    pub(super) fn take_lines(self, output: &mut Vec<u8>) -> Vec<String> {
        let (bytes, mut lines) = (std::mem::take(output), Vec::new());
        match self {
            Self::Inline => {
                assert!(bytes.is_empty() || bytes.ends_with(b"\r\n"), "{}", bytes.escape_ascii());
                // A line that ends without CR must not look like the others.
                let text = String::from_utf8_lossy(&bytes);
                lines.extend(text.split_terminator("\r\n").map(|line| line.replace('\n', "⏎")));
            }
            Self::Resp => {
                let mut rest = &bytes[..];
                while !rest.is_empty() {
                    lines.push(read_value(&mut rest).expect("a whole value").to_string());
                }
            }
            Self::Binary => {
                let mut rest = BytesMut::from(&bytes[..]);
                while !rest.is_empty() {
                    lines.push(show(decode(&mut rest).expect("a valid frame").expect("a whole frame")));
                }
                // Replies may overtake each other, so they are sorted by their id.
                lines.sort_by_key(|line| line.strip_prefix("id=")?.split(' ').next()?.parse::<u64>().ok());
            }
        }
        lines
    }
}

/// Returns a command for each number of a range such as `{1..20}`, if the command has one.
fn expand_range(command: &str) -> Option<Vec<String>> {
    let (before, after) = command.split_once("..")?;
    let ((before, first), (last, after)) = (before.rsplit_once('{')?, after.split_once('}')?);
    Some((first.parse::<u64>().ok()?..=last.parse().ok()?).map(|n| format!("{before}{n}{after}")).collect())
}

/// Parses a command, before which `id=N`, `after=N`, `db=N` and `session=ID,SEQ` may stand.
fn frame(command: &str) -> RequestFrame {
    let number = |text: &str| text.parse().expect("a number");
    let (first, rest) = command.split_once(' ').unwrap_or_default();
    match first.split_once('=') {
        Some(("id", id)) => RequestFrame { correlation: number(id), ..frame(rest) },
        Some(("after", id)) => RequestFrame { after: Some(number(id)), ..frame(rest) },
        Some(("db", db)) => RequestFrame { database: db.parse().ok(), ..frame(rest) },
        Some(("session", pair)) => {
            let (id, seq) = pair.split_once(',').expect("session=ID,SEQ");
            let client = Some(ClientSeq { client: ClientId(number(id)), seq: number(seq), lowest: 1 });
            RequestFrame { client, ..frame(rest) }
        }
        _ => request(0, command),
    }
}

/// Shows the value of a frame as RESP3.
fn show(frame: Frame) -> String {
    let (label, reply) = match frame {
        Frame::Reply { correlation: 0, reply } => (String::new(), reply),
        Frame::Reply { correlation, reply } => (format!("id={correlation} "), reply),
        Frame::Error { correlation, fields } => (format!("error id={correlation} "), fields),
        Frame::Push { reply } => ("push ".to_owned(), reply),
        other => return format!("{other:?}"),
    };
    let mut bytes = Vec::new();
    quorate_protocol::resp::encode(Dialect::Resp3, &reply, &mut bytes);
    format!("{label}{}", read_value(&mut &bytes[..]).expect("a whole value"))
}
