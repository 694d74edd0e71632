//! The binary encoding of everything that nodes store or send to each other.
//!
//! Log entries, messages between nodes and snapshots use this encoding. The client protocols have
//! their own formats: see `frame.rs` for binary frames and `resp.rs` for RESP.
//!
//! Invariants:
//! - `take(put(x)) == x`.
//! - If the input announces a length, `take` first checks that so many bytes are left, and only
//!   then allocates memory. So a damaged message cannot cause a large allocation.
//!
//! | type | encoding |
//! |---|---|
//! | integer | little-endian, fixed width |
//! | `bool` | one byte, 0 or 1 |
//! | `Bytes`, `String` | length `u32`, then the bytes |
//! | `Option` | one byte, 0 or 1, then the value |
//! | `Vec` | count `u32`, then the elements |
//! | struct | its fields in order |
//! | enum | tag `u8`, then the payload of the variant; tags are never reused |

use bytes::Bytes;

/// The error for bytes that cannot be decoded. The text says why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Malformed(pub &'static str);

impl core::fmt::Display for Malformed {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "malformed bytes: {}", self.0)
    }
}

impl std::error::Error for Malformed {}

/// A value with a binary encoding.
pub trait Wire: Sized {
    /// Appends the value to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Appends what stands for the value in a digest.
    #[inline]
    fn put_for_digest(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    /// Removes one value from the front of `input`. Byte strings in the value share the memory of
    /// `input`.
    ///
    /// # Errors
    /// When the input ends before the value is complete, or when it contains an unknown tag or an
    /// invalid value.
    fn take(input: &mut Bytes) -> Result<Self, Malformed>;

    /// Encodes the value into a new buffer.
    fn to_wire(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        out.into()
    }

    /// Decodes a value and checks that no bytes follow it.
    ///
    /// # Errors
    /// When the value cannot be decoded, or when further bytes follow it.
    fn from_wire(mut input: Bytes) -> Result<Self, Malformed> {
        let value = Self::take(&mut input)?;
        if input.is_empty() { Ok(value) } else { Err(Malformed("bytes left over after a value")) }
    }
}

macro_rules! wire_int {
    ($($t:ty)*) => {$(
        impl Wire for $t {
            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }
            #[inline]
            fn take(input: &mut Bytes) -> Result<Self, Malformed> {
                const N: usize = size_of::<$t>();
                let Some(head) = input.first_chunk::<N>() else { return Err(Malformed("integer cut short")) };
                let value = <$t>::from_le_bytes(*head);
                bytes::Buf::advance(input, N);
                Ok(value)
            }
        }
    )*};
}
wire_int!(u8 u16 u32 u64 u128 i64);

impl Wire for bool {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
    #[inline]
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        match u8::take(input)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed("boolean is neither 0 nor 1")),
        }
    }
}

/// Up to seven flags in one byte. While only the first one is set, the byte is that of a `bool`. So
/// a later feature level can add flags to a format.
impl<const N: usize> Wire for [bool; N] {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(*flag)));
    }
    #[inline]
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        match u8::take(input)? {
            byte if byte >> N == 0 => Ok(core::array::from_fn(|bit| byte >> bit & 1 == 1)),
            _ => Err(Malformed("unknown flags")),
        }
    }
}

impl Wire for () {
    fn put(&self, _: &mut Vec<u8>) {}
    fn take(_: &mut Bytes) -> Result<Self, Malformed> {
        Ok(())
    }
}

#[inline]
fn put_len(len: usize, out: &mut Vec<u8>) {
    u32::try_from(len).expect("the limits keep every length below 4 GiB").put(out);
}

impl Wire for Bytes {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        put_len(self.len(), out);
        out.extend_from_slice(self);
    }
    #[inline]
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let len = u32::take(input)? as usize;
        if len > input.len() {
            return Err(Malformed("byte string cut short"));
        }
        Ok(input.split_to(len))
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_len(self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let bytes = Bytes::take(input)?;
        String::from_utf8(bytes.into()).map_err(|_| Malformed("text is not UTF-8"))
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(if bool::take(input)? { Some(T::take(input)?) } else { None })
    }
}

/// An optional field that a later feature level has added to a struct. `None` takes no byte, so the
/// earlier encoding stays valid. The next field must be a `bool` or an `Option`, because their
/// first byte is never `ADDED`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Added<T>(pub Option<T>);

const ADDED: u8 = 0xff;

impl<T> Default for Added<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> core::ops::Deref for Added<T> {
    type Target = Option<T>;

    fn deref(&self) -> &Option<T> {
        &self.0
    }
}

impl<T: Wire> Wire for Added<T> {
    fn put(&self, out: &mut Vec<u8>) {
        if let Some(value) = &self.0 {
            ADDED.put(out);
            value.put(out);
        }
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        if input.first() != Some(&ADDED) {
            return Ok(Self(None));
        }
        <(u8, T)>::take(input).map(|(_, value)| Self(Some(value)))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_len(self.len(), out);
        for value in self {
            value.put(out);
        }
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let count = u32::take(input)? as usize;
        // Every element takes at least one byte, so the count cannot be higher than the number of
        // bytes that are left. Space is reserved only for a few elements, and the vector grows when
        // more are decoded. So a wrong count cannot cause a large allocation.
        if count > input.len() {
            return Err(Malformed("more elements announced than bytes are left"));
        }
        let mut values = Vec::with_capacity(count.min(64));
        for _ in 0..count {
            values.push(T::take(input)?);
        }
        Ok(values)
    }
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Box::new(T::take(input)?))
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok((A::take(input)?, B::take(input)?))
    }
}

/// Declares a struct that is encoded as its fields in order.
#[macro_export]
macro_rules! wire_struct {
    ($(#[$meta:meta])* pub struct $name:ident { $($(#[$fmeta:meta])* pub $field:ident : $ty:ty,)* }) => {
        $(#[$meta])*
        pub struct $name { $($(#[$fmeta])* pub $field: $ty,)* }
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let _ = &out;
                $($crate::wire::Wire::put(&self.$field, out);)*
            }
            fn take(input: &mut bytes::Bytes) -> Result<Self, $crate::wire::Malformed> {
                let _ = &input;
                Ok(Self { $($field: $crate::wire::Wire::take(input)?,)* })
            }
        }
    };
}

/// Declares a newtype that is encoded as the type that it wraps.
#[macro_export]
macro_rules! wire_newtype {
    ($(#[$meta:meta])* pub struct $name:ident(pub $ty:ty);) => {
        $(#[$meta])*
        pub struct $name(pub $ty);
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $crate::wire::Wire::put(&self.0, out);
            }
            fn take(input: &mut bytes::Bytes) -> Result<Self, $crate::wire::Malformed> {
                Ok(Self($crate::wire::Wire::take(input)?))
            }
        }
    };
}

/// Declares an enum that is encoded as a one-byte tag and the payload of the variant.
///
/// Variants are written as `Variant = tag` or `Variant(payload: Payload) = tag`.
#[macro_export]
macro_rules! wire_enum {
    ($(#[$meta:meta])* pub enum $name:ident {
        $($(#[$vmeta:meta])* $variant:ident $(($payload:ident : $ty:ty))? = $tag:literal,)*
    }) => {
        $(#[$meta])*
        pub enum $name { $($(#[$vmeta])* $variant $(($ty))?,)* }
        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($payload))? => {
                        out.push($tag);
                        $($crate::wire::Wire::put($payload, out);)?
                    })*
                }
            }
            fn take(input: &mut bytes::Bytes) -> Result<Self, $crate::wire::Malformed> {
                match <u8 as $crate::wire::Wire>::take(input)? {
                    $($tag => Ok(Self::$variant $((<$ty as $crate::wire::Wire>::take(input)?))?),)*
                    _ => Err($crate::wire::Malformed(concat!("unknown tag of ", stringify!($name)))),
                }
            }
        }
    };
}
