//! Decodes what a node sends on a binary connection.
//!
//! A node at its limit of clients does not wait to learn the protocol of a new connection. It sends
//! an error as a line of text, and closes the connection.

use std::io;

use bytes::BytesMut;
use quorate_protocol::frame::{self, Frame};

/// At most this many bytes of a line of text are shown.
const LINE_BYTES_MAX: usize = 256;

/// Removes the next frame from the front of `input`. Returns `None` if more bytes are needed.
pub(super) fn next_frame(input: &mut BytesMut) -> io::Result<Option<Frame>> {
    if let Some(text) = input.strip_prefix(b"-") {
        let text = &text[..text.len().min(LINE_BYTES_MAX)];
        let end = text.iter().position(|byte| b"\r\n".contains(byte));
        let Some(end) = end.or((text.len() == LINE_BYTES_MAX).then_some(LINE_BYTES_MAX)) else {
            return Ok(None);
        };
        // The sender may be any program, and the text may end up on a terminal.
        let shown = |&byte: &u8| if (b' '..=b'~').contains(&byte) { char::from(byte) } else { '?' };
        let text: String = text[..end].iter().map(shown).collect();
        return Err(io::Error::other(format!("the node refuses the connection: {text}")));
    }
    if input.starts_with(b"HTTP/") {
        return Err(io::Error::other("this port speaks HTTP; give the client port of a node"));
    }
    frame::decode(input).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(input: &[u8]) -> Option<String> {
        next_frame(&mut input.into()).err().map(|error| error.to_string())
    }

    #[test]
    fn a_line_of_text_becomes_the_error_when_it_is_complete() {
        assert_eq!(error(b"-BUSY 3 cli"), None);
        assert_eq!(error(b"-BUSY 3 clients\r\n").unwrap(), "the node refuses the connection: BUSY 3 clients");
        assert!(error(b"-ERR \x1b[2J\xff\n").unwrap().ends_with(": ERR ?[2J?"));
        assert!(error(&[b'-'; 1000]).unwrap().len() < 2 * LINE_BYTES_MAX);
        assert!(error(b"HTTP/1.1 400 Bad Request\r\n").unwrap().contains("client port"));
    }
}
