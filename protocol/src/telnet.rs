//! Removes the control sequences of Telnet clients from the input of a text connection, and answers
//! them (RFC 854, RFC 855).
//!
//! Some Telnet clients send control sequences within a line: `IAC command`,
//! `IAC WILL|WONT|DO|DONT option`, and `IAC SB … IAC SE`. IAC is the byte 0xFF. `IAC IAC` stands
//! for a data byte 0xFF. If IAC is followed by a byte that is not a command, both are text.
//!
//! In other encodings than UTF-8, 0xFF is a letter. A client is known as Telnet once it has
//! negotiated an option before the text of a line, as it also does for Ctrl-C.
//!
//! Invariants:
//! - Nothing is removed from the text of a line, unless the client is known as Telnet. A line of
//!   another client with a possible sequence is refused.
//! - The decoder stores its position in the current sequence. So a sequence may arrive in
//!   several parts.
//! - A line feed byte within a sequence does not end the line. For example, a terminal with ten
//!   rows sends its height as the byte 0x0A.
//! - No option is ever enabled, and a refusal gets no answer. So a negotiation cannot loop.
//! - An answer has no line end, so a client that counts lines never takes it for a reply.

/// "Interpret as command": the first byte of every control sequence.
pub(crate) const IAC: u8 = 0xff;
/// The lowest command. A client sends it for Ctrl-D, and the next one for Ctrl-Z.
const EOF: u8 = 236;
/// Ends a subnegotiation, a control sequence of any length (`IAC SB … IAC SE`).
const SE: u8 = 240;
/// "Are you there", which asks for a visible answer.
const AYT: u8 = 246;
/// Starts a subnegotiation, a control sequence of any length (`IAC SB … IAC SE`).
const SB: u8 = 250;
/// The lowest of the four commands WILL, WONT, DO and DONT. After each of them comes one more byte,
/// which names an option.
const WILL: u8 = 251;
const WONT: u8 = 252;
const DO: u8 = 253;
/// The highest of the four commands WILL, WONT, DO and DONT.
const DONT: u8 = 254;
/// After Ctrl-C, a client asks for this option, and discards all output until the answer.
const TIMING_MARK: u8 = 6;
/// The options that clients offer have lower numbers, and letters have higher ones.
const OPTIONS_END: u8 = b'A';

/// The state of the decoder: where the next byte is in a control sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    /// Outside of a control sequence: the next byte is text, or IAC begins a sequence.
    #[default]
    Text,
    /// After IAC, the first byte of a control sequence. The next byte is the command.
    Command,
    /// After IAC and one of the commands WILL, WONT, DO and DONT. The next byte names an option.
    Option(u8),
    /// In a subnegotiation, a control sequence that ends with IAC SE.
    Sub,
    /// After IAC in a subnegotiation. If the next byte is SE, the subnegotiation ends.
    SubCommand,
}

impl State {
    /// Processes one byte. Returns true if the byte belongs to the text of the line, and false if
    /// it belongs to a control sequence.
    fn advance(&mut self, byte: u8) -> bool {
        let (next, text) = match (*self, byte) {
            (Self::Text, IAC) => (Self::Command, false),
            (Self::Text, _) | (Self::Command, IAC | ..EOF) => (Self::Text, true),
            (Self::Command, SB) => (Self::Sub, false),
            (Self::Command, WILL..=DONT) => (Self::Option(byte), false),
            (Self::Command, _) | (Self::Option(_), _) | (Self::SubCommand, SE) => (Self::Text, false),
            (Self::Sub, IAC) => (Self::SubCommand, false),
            (Self::Sub | Self::SubCommand, _) => (Self::Sub, false),
        };
        *self = next;
        text
    }
}

/// Finds the ends of lines, and collects the answers to their control sequences.
#[derive(Debug, Default)]
pub(crate) struct Telnet {
    state: State,
    /// True if the present line has begun with text.
    has_text: bool,
    is_known: bool,
    answers: Vec<u8>,
}

impl Telnet {
    /// Processes the bytes from `at` to the end of the line. Returns the position of the line feed,
    /// or `None` if it has not arrived.
    ///
    /// A sequence before any text counts as an empty line, because a RESP array may follow it.
    pub(crate) fn find_end(&mut self, buffer: &[u8], mut at: usize) -> Option<usize> {
        if at == 0 {
            self.has_text = buffer.first() != Some(&IAC);
        }
        while let Some(rest) = buffer.get(at..) {
            if self.has_text && !self.is_known {
                return memchr::memchr(b'\n', rest).map(|end| at + end);
            }
            if self.state == State::Text {
                at += rest.iter().position(|&byte| byte == b'\n' || byte == IAC)?;
            }
            let byte = *buffer.get(at)?;
            self.answer(byte);
            self.is_known |= matches!(self.state, State::Option(_)) && byte < OPTIONS_END;
            let is_text = self.state.advance(byte);
            self.has_text |= is_text;
            let is_end = if self.has_text { is_text && byte == b'\n' } else { self.state == State::Text };
            if is_end {
                return Some(at);
            }
            at += 1;
        }
        None
    }

    /// Returns the text of the line whose end `find_end` has just found. Returns `None` if it is
    /// unclear whether the line has a control sequence.
    pub(crate) fn text_of(&self, line: &[u8]) -> Option<Vec<u8>> {
        if !self.has_text {
            return Some(Vec::new());
        }
        if !self.is_known {
            return (!line.windows(2).any(|pair| pair[0] == IAC && pair[1] >= EOF)).then(|| line.to_vec());
        }
        let (mut state, mut text) = (State::Text, Vec::new());
        for &byte in line {
            if state == State::Command && byte < EOF {
                text.push(IAC);
            }
            if state.advance(byte) {
                text.push(byte);
            }
        }
        text.extend((state == State::Command).then_some(IAC));
        Some(text)
    }

    fn answer(&mut self, byte: u8) {
        match (self.state, byte) {
            (State::Option(DO), TIMING_MARK) => self.answers.extend([IAC, WILL, TIMING_MARK]),
            (State::Option(DO), option) => self.answers.extend([IAC, WONT, option]),
            (State::Option(WILL), option) => self.answers.extend([IAC, DONT, option]),
            (State::Command, AYT) => self.answers.extend(b"[yes] "),
            _ => {}
        }
    }

    #[inline]
    pub(crate) fn write_answers(&mut self, output: &mut Vec<u8>) {
        if !self.answers.is_empty() {
            output.extend(core::mem::take(&mut self.answers));
        }
    }
}
