//! Short texts in rows and indexes: keys, tenants, and the names and values of steps.

use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use quorate_protocol::wire::{Malformed, Wire};
use triomphe::ThinArc;

/// A short text. It is encoded like `Bytes`, but needs a quarter of its memory in a row, and never
/// keeps a larger buffer in use.
#[derive(Clone)]
pub(crate) struct Label(ThinArc<(), u8>);

impl Label {
    pub(crate) fn new(text: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice((), text))
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl core::ops::Deref for Label {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.slice
    }
}

impl core::fmt::Debug for Label {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}", self.escape_ascii())
    }
}

impl PartialEq for Label {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Label {}

impl PartialOrd for Label {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Label {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl Wire for Label {
    fn put(&self, out: &mut Vec<u8>) {
        u32::try_from(self.len()).expect("a label is short").put(out);
        out.extend_from_slice(self);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Bytes::take(input).map(|text| Self::new(&text))
    }
}
