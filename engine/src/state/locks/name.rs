//! The names of locks and owners, stored in little memory. A shard may hold millions of locks, and
//! each of them stores its name and its owner several times: in the table of holders and in the
//! indexes.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};

/// The maximum length of a name that is stored in the `Name` itself. For a longer name, the `Name`
/// contains a pointer.
const SHORT_MAX: usize = 14;

/// The name of a lock or an owner.
#[derive(Clone)]
pub(super) struct Name(Repr);

const _: () = assert!(size_of::<Name>() == 16, "a name takes little memory");

#[derive(Clone)]
enum Repr {
    /// A short name: its length, and its bytes followed by zeros.
    Short(u8, [u8; SHORT_MAX]),
    /// A long name. All copies of it share one allocation. With `Arc<[u8]>` instead of
    /// `Arc<Box<[u8]>>`, the pointer would take 16 bytes instead of 8.
    Long(Arc<Box<[u8]>>),
}

impl Name {
    /// The name as `Bytes`, for a reply.
    pub(super) fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl From<&[u8]> for Name {
    fn from(name: &[u8]) -> Self {
        let mut short = [0; SHORT_MAX];
        Self(match short.get_mut(..name.len()) {
            Some(start) => {
                start.copy_from_slice(name);
                Repr::Short(u8::try_from(name.len()).expect("a short name"), short)
            }
            None => Repr::Long(Arc::new(name.into())),
        })
    }
}

impl From<&Bytes> for Name {
    fn from(name: &Bytes) -> Self {
        Self::from(&name[..])
    }
}

impl Default for Name {
    fn default() -> Self {
        Self::from(&[][..])
    }
}

impl core::ops::Deref for Name {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Repr::Short(length, name) => &name[..usize::from(*length)],
            Repr::Long(name) => name,
        }
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Repr::Short(a_length, a), Repr::Short(b_length, b)) => a_length == b_length && a == b,
            _ => **self == **other,
        }
    }
}

impl Eq for Name {}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    #[inline(always)]
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        let (Repr::Short(a_length, a), Repr::Short(b_length, b)) = (&self.0, &other.0) else {
            return compare_bytes(self, other);
        };
        // As numbers, the bytes keep their order. The two words overlap.
        let word = |bytes: &[u8]| bytes.first_chunk().map(|word| u64::from_be_bytes(*word));
        let last = SHORT_MAX - 8;
        word(a)
            .cmp(&word(b))
            .then_with(|| word(&a[last..]).cmp(&word(&b[last..])))
            .then(a_length.cmp(b_length))
    }
}

#[inline(never)]
fn compare_bytes(a: &Name, b: &Name) -> core::cmp::Ordering {
    (**a).cmp(&**b)
}

impl core::fmt::Debug for Name {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}", self.escape_ascii())
    }
}

/// A name has the same encoding as `Bytes`.
impl Wire for Name {
    fn put(&self, out: &mut Vec<u8>) {
        u32::try_from(self.len()).expect("names are short").put(out);
        out.extend_from_slice(self);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Bytes::take(input).map(|name| Self::from(&name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_all_lengths_have_the_order_and_the_encoding_of_bytes() {
        let all: Vec<Bytes> = (0..40u8)
            .flat_map(|length| [0, 1, 255].map(|byte| Bytes::from(alloc::vec![byte; length.into()])))
            .chain((0..16).map(|at| (0..14).map(|other| u8::from(other == at)).collect()))
            .collect();
        for a in &all {
            let name = Name::from(a);
            assert_eq!((&*name, name.to_bytes(), name.to_wire()), (&a[..], a.clone(), a.to_wire()));
            assert_eq!(Name::from_wire(a.to_wire()), Ok(name.clone()));
            assert!(all.iter().all(|b| name.cmp(&Name::from(b)) == a.cmp(b)));
        }
    }
}
