//! The parsed form of GETPREFIX, and its reply.

use bytes::Bytes;

use crate::limits::{PREFIX_KEYS_MAX, VALUES_MAX};
use crate::reply::{Code, Reply};
use crate::wire_struct;

/// The revision of each shard is this many hexadecimal digits of the revision that clients see.
const REVISION_DIGITS: usize = 16;

wire_struct! {
    /// `GETPREFIX prefix [AFTER revision WAIT ms]`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct GetPrefix {
        /// It is qualified like a key.
        pub prefix: Bytes,
        /// The revision that the client knows, for each shard that the command goes to. With
        /// another number of revisions, the reply is the whole state.
        pub after: Vec<u64>,
        /// The longest time that the read waits for a change, in milliseconds.
        pub wait_ms: u64,
    }
}

impl GetPrefix {
    /// No revision of a shard is higher.
    pub const REVISION_MAX: u64 = u64::MAX >> 1;

    /// Reads the revision of a reply. Returns `None` for any other text.
    #[must_use]
    pub fn parse_revision(text: &[u8]) -> Option<Vec<u64>> {
        let (parts, []) = text.as_chunks::<REVISION_DIGITS>() else { return None };
        let parse = |digits: &[u8; REVISION_DIGITS]| {
            u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok().filter(|it| *it <= Self::REVISION_MAX)
        };
        parts.iter().map(parse).collect()
    }

    /// The command for one of all shards.
    pub(super) fn part(&self, shard: u16, shards: u16) -> Self {
        let own = self.after.get(usize::from(shard)).filter(|_| self.after.len() == usize::from(shards));
        Self { prefix: self.prefix.clone(), after: own.copied().into_iter().collect(), wait_ms: self.wait_ms }
    }
}

/// The reply to GETPREFIX.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrefixReply {
    /// Identifies the names and values of all keys of the prefix.
    pub revision: Vec<u8>,
    /// True if `values` is the whole state, and false if it has only the changes.
    pub is_full: bool,
    /// Names with their values, sorted.
    pub values: Vec<(Bytes, Bytes)>,
    /// Sorted names.
    pub deleted: Vec<Bytes>,
}

impl PrefixReply {
    /// A reply of one shard, without keys so far.
    #[must_use]
    pub fn new(revision: u64, is_full: bool) -> Self {
        let revision = format!("{revision:0REVISION_DIGITS$x}").into_bytes();
        Self { revision, is_full, ..Self::default() }
    }

    /// Returns the field `full`, or `None` if this is no reply to GETPREFIX.
    #[must_use]
    pub fn is_full(reply: &Reply) -> Option<bool> {
        let Reply::Map(fields) = reply else { return None };
        Some(fields.get(1)?.1 == Reply::Int(1))
    }

    /// The inverse of the conversion into a `Reply`.
    #[must_use]
    pub fn parse(reply: Reply) -> Option<Self> {
        let bulk = |reply| if let Reply::Bulk(bytes) = reply { Some(bytes) } else { None };
        let Reply::Map(fields) = reply else { return None };
        let mut fields = fields.into_iter().map(|(_, value)| value);
        let (revision, is_full) = (bulk(fields.next()?)?.into(), fields.next()? == Reply::Int(1));
        let (Reply::Map(values), Reply::Array(deleted)) = (fields.next()?, fields.next()?) else {
            return None;
        };
        let values = values.into_iter().map(|(name, value)| Some((bulk(name)?, bulk(value)?)));
        let deleted = deleted.into_iter().map(bulk).collect::<Option<_>>()?;
        Some(Self { revision, is_full, values: values.collect::<Option<_>>()?, deleted })
    }

    /// Joins the replies of all shards, which agree in `full`. The result is nil if one of them is,
    /// because the read was cancelled.
    #[must_use]
    pub fn merge(replies: Vec<Reply>) -> Reply {
        let mut all = Self::default();
        for reply in replies {
            let Some(mut part) = Self::parse(reply) else { return Reply::Nil };
            all.is_full = part.is_full;
            all.revision.append(&mut part.revision);
            all.values.append(&mut part.values);
            all.deleted.append(&mut part.deleted);
            let bytes = all.values.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            if all.values.len().max(all.deleted.len()) > PREFIX_KEYS_MAX
                || bytes.max(all.deleted.iter().map(Bytes::len).sum()) > VALUES_MAX
            {
                return Self::too_big();
            }
        }
        all.values.sort();
        all.deleted.sort();
        all.into()
    }

    /// The error for a prefix that exceeds a limit.
    #[must_use]
    pub fn too_big() -> Reply {
        let text = format!(
            "the prefix has more than {PREFIX_KEYS_MAX} keys or {} MiB; use a longer prefix, or SCAN with MATCH",
            VALUES_MAX >> 20
        );
        Reply::error(Code::TooBig, text)
    }
}

impl From<PrefixReply> for Reply {
    fn from(PrefixReply { revision, is_full, values, deleted }: PrefixReply) -> Self {
        let field = |name: &'static str, value| (Self::Bulk(name.into()), value);
        let values = values.into_iter().map(|(name, value)| (Self::Bulk(name), Self::Bulk(value)));
        Self::Map(vec![
            field("revision", Self::Bulk(revision.into())),
            field("full", Self::Int(is_full.into())),
            field("values", Self::Map(values.collect())),
            field("deleted", Self::Array(deleted.into_iter().map(Self::Bulk).collect())),
        ])
    }
}
