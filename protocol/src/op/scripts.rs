//! What shards do for scripts: they store their texts, and reserve their keys. The node that
//! receives EVAL or EVALSHA runs the script.

use bytes::Bytes;

use crate::wire_struct;

wire_struct! {
    /// `SCRIPT LOAD text`: stores the text of a script, so that clients can run it with EVALSHA
    /// through every node.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SaveScript {
        /// The SHA-1 of the text as 40 lower-case hexadecimal digits.
        pub sha: Bytes,
        /// The text.
        pub text: Bytes,
    }
}

wire_struct! {
    /// Reads the keys of scripts, and delays the writes of other connections to these keys. The
    /// reservation ends with the next write of the connection, or after a short time.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Reserve {
        /// The keys to read. The reply is that of `Op::read_for_scripts`.
        pub keys: Vec<Bytes>,
        /// Those of them whose writes are delayed.
        pub reserved: Vec<Bytes>,
    }
}
