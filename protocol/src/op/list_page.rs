//! The parsed form of LOCKS, LOCKWAITS, QLIST and QSTATS with the option CURSOR.

use bytes::Bytes;

use crate::limits::NAME_MAX;
use crate::wire_struct;

wire_struct! {
    /// `CURSOR cursor [MATCH pattern] [COUNT n]`: one page of a list.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListPage {
        /// Where the page begins.
        pub cursor: ListCursor,
        /// The pattern for the names, as in KEYS. `None`: all names.
        pub pattern: Option<Bytes>,
        /// The maximum number of rows.
        pub count: u32,
    }
}

wire_struct! {
    /// A position in a list that is sorted by shard, name and number. The default is the beginning.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct ListCursor {
        /// The shard.
        pub shard: u16,
        /// The name of a lock or topic.
        pub name: Bytes,
        /// The fencing token of a holder, or the position of a waiting request; 0 for a topic.
        pub number: u64,
    }
}

impl ListCursor {
    /// Decodes the text that a client has sent. Returns `None` if no cursor has this text.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text == b"0" {
            return Some(Self::default());
        }
        let (shard, rest) = str::from_utf8(text).ok()?.split_once('-')?;
        let (number, name) = rest.split_once('-')?;
        let (pairs, []) = name.as_bytes().as_chunks::<2>() else { return None };
        let byte = |pair: &[u8; 2]| {
            let [high, low] = pair.map(|digit| char::from(digit).to_digit(16));
            u8::try_from(high? << 4 | low?).ok()
        };
        let name = (pairs.len() <= NAME_MAX).then(|| pairs.iter().map(byte).collect::<Option<_>>())??;
        Some(Self { shard: shard.parse().ok()?, name, number: number.parse().ok()? })
    }
}

/// The text for the client. The name is hexadecimal, so that a cursor never needs quotes.
impl core::fmt::Display for ListCursor {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}-{}-{:x}", self.shard, self.number, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_parsed_as_it_was_written() {
        for name in [&b""[..], b"a-b", b"\x00\xff \r\n", &[7; NAME_MAX]] {
            let cursor = ListCursor { shard: 63, name: Bytes::copy_from_slice(name), number: u64::MAX };
            assert_eq!(ListCursor::parse(cursor.to_string().as_bytes()), Some(cursor));
        }
        let too_long = format!("0-0-{}", "61".repeat(NAME_MAX + 1));
        for text in ["", "1", "0-0", "0-0-6", "0-0-6g", "0-0-+1", "0-0-é", "65536-0-", "0--1-", &too_long] {
            assert_eq!(ListCursor::parse(text.as_bytes()), None, "{text}");
        }
    }
}
