//! A connection with RESP2, on which one request follows the reply to the other.

use std::io;

use bytes::Bytes;
use quorate_protocol::frame::BODY_MAX;
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::{self, Dialect};
use quorate_protocol::wire::Wire as _;
use quorate_security::Stream;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// The reply of a script is at most 32 tables deep.
const DEPTH_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct RespSocket(BufReader<Stream>);

impl RespSocket {
    pub(super) fn new(stream: Stream) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends a command, and returns its reply. After an error, the socket is of no further use.
    pub(super) async fn call(&mut self, words: &[Bytes]) -> io::Result<Reply> {
        let mut out = Vec::new();
        resp::encode(
            Dialect::Resp2,
            &Reply::Array(words.iter().cloned().map(Reply::Bulk).collect()),
            &mut out,
        );
        self.0.write_all(&out).await?;
        self.0.flush().await?;
        read_reply(&mut (&mut self.0).take(4 * BODY_MAX as u64), 0).await
    }
}

async fn read_reply<R: AsyncBufRead + Send + Unpin>(input: &mut R, depth: usize) -> io::Result<Reply> {
    let invalid = || io::Error::other("the reply is not valid RESP");
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line).await?;
    let Some([kind, text @ ..]) = line.strip_suffix(b"\r\n") else {
        return Err(io::Error::other("the node closed the connection"));
    };
    let number = || str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok()).ok_or_else(invalid);
    let length = || usize::try_from(number()?).ok().filter(|&length| length <= BODY_MAX).ok_or_else(invalid);
    Ok(match kind {
        b'+' if text == b"OK" => Reply::OK,
        // A script can return any word, and `Reply::Status` holds only constants.
        b'+' => Reply::Bulk(Bytes::copy_from_slice(text)),
        b'-' => Reply::Error(failure(&String::from_utf8_lossy(text)).into()),
        b':' => Reply::Int(number()?),
        b'$' | b'*' if text == b"-1" => Reply::Nil,
        b'$' => {
            let length = length()?;
            let mut bytes = vec![0; length + 2];
            input.read_exact(&mut bytes).await?;
            bytes.truncate(length);
            Reply::Bulk(bytes.into())
        }
        b'*' if depth < DEPTH_MAX => {
            let mut values = Vec::new();
            for _ in 0..length()? {
                values.push(Box::pin(read_reply(input, depth + 1)).await?);
            }
            Reply::Array(values)
        }
        _ => return Err(invalid()),
    })
}

/// A first word that is no known code stays in the text, as `Code::Script` demands.
fn failure(line: &str) -> Failure {
    let (word, text) = line.split_once(' ').unwrap_or((line, ""));
    let mut codes = (0..=u8::MAX).filter_map(|number| Code::from_wire(number.to_wire()).ok());
    match codes.find(|code| code.word() == word) {
        Some(code) => Failure { code, text: text.to_owned() },
        None => Failure { code: Code::Script, text: line.to_owned() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replies_are_decoded_and_broken_ones_are_errors() {
        let mut input = &b"*6\r\n+OK\r\n:-5\r\n$2\r\n\r\n\r\n*-1\r\n-NOSCRIPT no\r\n*1\r\n-MINE text\r\n"[..];
        let errors =
            [Reply::error(Code::NoScript, "no"), Reply::Array(vec![Reply::error(Code::Script, "MINE text")])];
        let expected = [Reply::OK, Reply::Int(-5), Reply::text("\r\n"), Reply::Nil].into_iter().chain(errors);
        assert_eq!(read_reply(&mut input, 0).await.unwrap(), Reply::Array(expected.collect()));
        let deep = "*1\r\n".repeat(100) + ":1\r\n";
        for broken in
            ["", "\r\n", ":1", ":x\r\n", "$5\r\nab", "$-2\r\n", "$99999999999\r\n", "*2\r\n:1\r\n", &deep]
        {
            assert!(read_reply(&mut broken.as_bytes(), 0).await.is_err(), "{broken:?}");
        }
    }
}
