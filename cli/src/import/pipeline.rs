//! Sends many commands to the source at once, and reads their replies in RESP2.
//!
//! Invariant: the replies of one exchange take at most `REPLIES_BYTES_MAX` of memory, also if a key
//! has grown since its size was read. The crate `redis` has no such limit.

use std::io::{self, Write as _};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_security::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::key::WORD_BYTES;
use crate::cells;

const REPLIES_BYTES_MAX: usize = 64 << 20;
const LINE_BYTES_MAX: usize = 16 << 10;
const READ_BYTES: usize = 64 << 10;
const DEPTH_MAX: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Nil,
    Int(i64),
    Text(Bytes),
    List(Vec<Answer>),
    /// The text is harmless for a terminal.
    Error(String),
    /// The reply did not fit into the memory for replies.
    Dropped,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    stream: Stream,
    silence: Duration,
    output: Vec<u8>,
    commands: usize,
}

impl Pipeline {
    pub(super) fn new(stream: Stream, silence: Duration) -> Self {
        Self { stream, silence, output: Vec::new(), commands: 0 }
    }

    pub(super) fn push(&mut self, words: &[&[u8]]) {
        // Writing to a vector cannot fail.
        let _ = write!(self.output, "*{}\r\n", words.len());
        for word in words {
            let _ = write!(self.output, "${}\r\n", word.len());
            self.output.extend_from_slice(word);
            self.output.extend_from_slice(b"\r\n");
        }
        self.commands += 1;
    }

    /// Sends the pushed commands, and returns one answer for each.
    pub(super) async fn exchange(&mut self) -> io::Result<Vec<Answer>> {
        let (output, count) = (std::mem::take(&mut self.output), std::mem::take(&mut self.commands));
        let (stream, mut write) = tokio::io::split(&mut self.stream);
        let input =
            Input { stream, buffer: BytesMut::new(), silence: self.silence, room: Some(REPLIES_BYTES_MAX) };
        // A proxy may stop reading until its replies are taken.
        let send = async {
            write.write_all(&output).await?;
            write.flush().await
        };
        Ok(tokio::try_join!(send, input.answers(count))?.1)
    }
}

struct Input<R> {
    stream: R,
    buffer: BytesMut,
    silence: Duration,
    /// The bytes that further replies may take. `None` while a reply is dropped.
    room: Option<usize>,
}

fn invalid() -> io::Error {
    io::Error::other("it does not speak the Redis protocol")
}

impl<R: AsyncRead + Unpin> Input<R> {
    async fn answers(mut self, count: usize) -> io::Result<Vec<Answer>> {
        let mut answers = Vec::with_capacity(count);
        for _ in 0..count {
            let room = self.room;
            let answer = self.answer(0).await?;
            answers.push(if self.room.is_some() { answer } else { Answer::Dropped });
            self.room = self.room.or(room);
        }
        Ok(answers)
    }

    async fn answer(&mut self, depth: usize) -> io::Result<Answer> {
        let line = self.line().await?;
        let [kind, text @ .., b'\r', b'\n'] = &line[..] else { return Err(invalid()) };
        self.take_room(WORD_BYTES + text.len());
        let number =
            || str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok()).ok_or_else(invalid);
        let length = || usize::try_from(number()?).map_err(|_| invalid());
        Ok(match kind {
            b'+' => Answer::Text(Bytes::copy_from_slice(text)),
            b'-' => Answer::Error(cells::start(text, 300)),
            b':' => Answer::Int(number()?),
            b'$' | b'*' if text == b"-1" => Answer::Nil,
            b'$' => Answer::Text(self.text(length()?).await?),
            b'*' if depth < DEPTH_MAX => {
                let mut items = Vec::new();
                for _ in 0..length()? {
                    let item = Box::pin(self.answer(depth + 1)).await?;
                    items.extend(self.room.map(|_| item));
                }
                Answer::List(items)
            }
            _ => return Err(invalid()),
        })
    }

    fn take_room(&mut self, bytes: usize) {
        self.room = self.room.and_then(|room| room.checked_sub(bytes));
    }

    async fn text(&mut self, mut missing: usize) -> io::Result<Bytes> {
        self.take_room(missing);
        let mut text = Vec::with_capacity(self.room.map_or(0, |_| missing));
        while missing > 0 {
            if self.buffer.is_empty() {
                self.receive().await?;
            }
            let part = missing.min(self.buffer.len());
            if self.room.is_some() {
                text.extend_from_slice(&self.buffer[..part]);
            }
            self.buffer.advance(part);
            missing -= part;
        }
        if self.line().await? == "\r\n" { Ok(text.into()) } else { Err(invalid()) }
    }

    async fn line(&mut self) -> io::Result<BytesMut> {
        loop {
            match self.buffer.iter().position(|&byte| byte == b'\n') {
                Some(end) => return Ok(self.buffer.split_to(end + 1)),
                None if self.buffer.len() > LINE_BYTES_MAX => return Err(invalid()),
                None => self.receive().await?,
            }
        }
    }

    async fn receive(&mut self) -> io::Result<()> {
        self.buffer.reserve(READ_BYTES);
        match timeout(self.silence, self.stream.read_buf(&mut self.buffer)).await {
            Ok(Ok(0)) => Err(io::Error::other("it has closed the connection")),
            Ok(read) => read.map(drop),
            Err(_) => Err(io::Error::other(format!(
                "it has sent nothing for {:?} (--source-timeout)",
                self.silence
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn answers(text: &str, count: usize) -> io::Result<Vec<Answer>> {
        let silence = Duration::from_secs(60);
        Input { stream: text.as_bytes(), buffer: BytesMut::new(), silence, room: Some(1000) }
            .answers(count)
            .await
    }

    #[tokio::test]
    async fn a_reply_that_does_not_fit_is_dropped_alone() {
        let text = format!("$2000\r\n{}\r\n*99\r\n{}$2\r\n\r\n\r\n", "x".repeat(2000), ":1\r\n".repeat(99));
        let expected = [Answer::Dropped, Answer::Dropped, Answer::Text("\r\n".into())];
        assert_eq!(answers(&text, 3).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn broken_replies_are_errors() {
        let deep = "*1\r\n".repeat(100) + ":1\r\n";
        for text in
            ["", "\r\n", "HTTP/1.1 400\r\n", "$1\r\nab\r\n", "$-2\r\n", "$9223372036854775807\r\n", &deep]
        {
            assert!(answers(text, 1).await.is_err(), "{text:?}");
        }
    }
}
