//! Finds the values that `serde_json` silently writes as `null`: NaN, infinity and `Some(None)`.

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::Error;

/// Returns how many `Some` a value has, or the path of a float that JSON cannot hold.
pub(super) fn count_options<T: Serialize + ?Sized>(value: &T) -> Result<usize, String> {
    let mut counter = Counter(0);
    serde_path_to_error::serialize(value, &mut counter).map_err(|error| error.to_string())?;
    Ok(counter.0)
}

struct Counter(usize);

impl Counter {
    /// The path of `serde_path_to_error` ends at a `Some` or a newtype, so another one begins here.
    fn visit_wrapped<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        serde_path_to_error::serialize(value, self).map_err(Error::custom)
    }
}

type Name = &'static str;

macro_rules! accept {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<(), Error> {
            Ok(())
        }
    )*};
}

macro_rules! enter {
    ($($parts:ident $method:ident($($argument:ty),*))*) => {$(
        type $parts = Self;

        fn $method(self, $(_: $argument),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for &mut Counter {
    type Ok = ();
    type Error = Error;

    accept! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }

    enter! {
        SerializeSeq serialize_seq(Option<usize>)
        SerializeTuple serialize_tuple(usize)
        SerializeTupleStruct serialize_tuple_struct(Name, usize)
        SerializeTupleVariant serialize_tuple_variant(Name, u32, Name, usize)
        SerializeMap serialize_map(Option<usize>)
        SerializeStruct serialize_struct(Name, usize)
        SerializeStructVariant serialize_struct_variant(Name, u32, Name, usize)
    }

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        if number.is_finite() {
            Ok(())
        } else {
            Err(Error::custom(format!("JSON cannot hold the number {number}")))
        }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.0 += 1;
        self.visit_wrapped(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<(), Error> {
        self.visit_wrapped(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<(), Error> {
        self.visit_wrapped(value)
    }
}

macro_rules! visit_parts {
    ($($parts:ident { $($method:ident($($argument:ty)?))* })*) => {$(
        impl ser::$parts for &mut Counter {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $argument,)? part: &T) -> Result<(), Error> {
                part.serialize(&mut **self)
            })*

            accept! { end() }
        }
    )*};
}

visit_parts! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(Name) }
    SerializeStructVariant { serialize_field(Name) }
}
