//! A key on its way from the source to the cluster, and what can become of it.

use bytes::Bytes;
use quorate_protocol::limits::{FIELDS_PER_COMMAND_MAX, KEY_MAX, VALUE_MAX};
use tokio::time::Instant;

/// What a word needs in memory or in a request besides its bytes, rounded up.
pub(super) const WORD_BYTES: usize = 64;
/// Two reads give slightly different deadlines, because they take different times.
pub(super) const DEADLINE_TOLERANCE_MS: u64 = 2000;

#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: Bytes,
    pub(super) value: Value,
    /// The remaining milliseconds at `read_at`. The wall clock of the source is never used.
    pub(super) ttl_ms: Option<i64>,
    pub(super) read_at: Instant,
}

impl Key {
    /// Returns at least what its commands count for `REQUEST_MAX` in a transaction.
    pub(super) fn transaction_bytes(&self) -> usize {
        let fields = self.value.fields().len();
        let commands = 3 + fields.div_ceil(FIELDS_PER_COMMAND_MAX).max(1);
        commands * (self.name.len() + 2 * WORD_BYTES) + self.value.bytes() + WORD_BYTES * fields
    }
}

#[derive(Debug)]
pub(super) enum Value {
    String(Bytes),
    Hash(Vec<(Bytes, Bytes)>),
}

impl Value {
    /// Returns the size that `VALUE_MAX` limits. A node stores a hash with the number of its
    /// fields, and with the length of each name and value.
    pub(super) fn bytes(&self) -> usize {
        let stored = |text: &Bytes| text.len() + if text.len() < 255 { 1 } else { 5 };
        match self {
            Self::String(value) => value.len(),
            Self::Hash(fields) => {
                4 + fields.iter().map(|(field, value)| stored(field) + stored(value)).sum::<usize>()
            }
        }
    }

    /// TYPE calls it a string, but only PFCOUNT and the like can use it. Its header has 16 bytes.
    pub(super) fn is_hyperloglog(&self) -> bool {
        let Self::String(value) = self else { return false };
        matches!(value.get(..16), Some([b'H', b'Y', b'L', b'L', 0 | 1, 0, 0, 0, ..]))
    }

    pub(super) fn fields(&self) -> &[(Bytes, Bytes)] {
        if let Self::Hash(fields) = self { fields } else { &[] }
    }
}

/// Why a key is not copied.
#[derive(Debug, Clone)]
pub(super) enum Reason {
    Type(String),
    Name,
    TooLarge,
    TooLargeWithFields,
    FieldDeadlines,
    HiddenFieldDeadlines,
    Database,
    Unreadable(String),
    Changing,
    OtherValue,
    OtherDeadline,
    Refused(String),
}

impl Reason {
    /// Returns the word for programs.
    pub(super) fn word(&self) -> &'static str {
        match self {
            Self::Type(_) => "type",
            Self::Name => "name",
            Self::TooLarge | Self::TooLargeWithFields => "size",
            Self::FieldDeadlines | Self::HiddenFieldDeadlines => "field_deadlines",
            Self::Database => "database",
            Self::Unreadable(_) => "unreadable",
            Self::Changing => "changing",
            Self::OtherValue | Self::OtherDeadline => "differs",
            Self::Refused(_) => "refused",
        }
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Type(name) => format!("its type is {name}; Quorate has only strings and hashes"),
            Self::Name => format!("a name must have 1 to {KEY_MAX} bytes"),
            Self::TooLarge => format!("it is larger than {} MiB", VALUE_MAX >> 20),
            Self::TooLargeWithFields => format!(
                "with {WORD_BYTES} bytes for each field, it exceeds a transaction; copy it with several HSETs"
            ),
            Self::FieldDeadlines => "a hash field has a TTL; Quorate supports TTLs only on keys".into(),
            Self::HiddenFieldDeadlines => {
                "its fields may have TTLs; enable HPTTL in the source so that they can be checked".into()
            }
            Self::Database => "Quorate has databases 0 to 15; import this one with --to-database".into(),
            Self::Unreadable(error) => format!("the source refuses to read it: {error}"),
            Self::Changing => "it changed during each attempt; repeat the import".into(),
            Self::OtherValue => "it exists with a different value; --replace overwrites it".into(),
            Self::OtherDeadline => "it exists with a different TTL; --replace overwrites it".into(),
            Self::Refused(error) => format!("the cluster refuses it: {error}"),
        }
    }
}

/// What has become of some keys.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    pub(super) copied: usize,
    pub(super) replaced: usize,
    pub(super) equal: usize,
    /// They have expired or were deleted since the source listed them.
    pub(super) gone: usize,
    /// They belong to the libraries.
    pub(super) omitted: usize,
    pub(super) skipped: Vec<(Bytes, Reason)>,
}

impl Outcomes {
    pub(super) fn add(&mut self, other: Self) {
        self.copied += other.copied;
        self.replaced += other.replaced;
        self.equal += other.equal;
        self.gone += other.gone;
        self.omitted += other.omitted;
        self.skipped.extend(other.skipped);
    }

    pub(super) fn keys(&self) -> usize {
        self.copied + self.replaced + self.equal + self.gone + self.omitted + self.skipped.len()
    }
}

#[expect(clippy::disallowed_methods, reason = "the clock of the server is not available to clients")]
pub(super) fn now() -> Instant {
    Instant::now()
}
