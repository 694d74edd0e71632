//! Lets the fork of `serde_json` that reads values also read a `RawValue` of the original, which it
//! knows under another name. All other calls pass through unchanged.

use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};
use serde_json_lenient::value::RawValue;

const RAW_VALUE: &str = "$serde_json::private::RawValue";

/// Wraps a deserializer, and each object through which a nested value is read.
pub(super) struct WithRawValues<T>(pub(super) T);

type Name = &'static str;
type Names = &'static [Name];

macro_rules! pass_visitor {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method($($name,)* WithRawValues(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for WithRawValues<D> {
    type Error = D::Error;

    pass_visitor! {
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_f32() deserialize_f64() deserialize_bool() deserialize_char() deserialize_str()
        deserialize_string() deserialize_bytes() deserialize_byte_buf() deserialize_option() deserialize_unit()
        deserialize_seq() deserialize_map() deserialize_identifier() deserialize_any() deserialize_ignored_any()
        deserialize_unit_struct(name: Name) deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: Name, length: usize) deserialize_struct(name: Name, fields: Names)
        deserialize_enum(name: Name, variants: Names)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: Name,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        if name != RAW_VALUE {
            return self.0.deserialize_newtype_struct(name, WithRawValues(visitor));
        }
        let json = <&RawValue>::deserialize(self.0)?.get();
        serde_json::Deserializer::from_str(json)
            .deserialize_newtype_struct(name, visitor)
            .map_err(Error::custom)
    }
}

macro_rules! pass_value {
    ($($method:ident($($name:ident: $type:ty)?))*) => {$(
        fn $method<E: Error>(self, $($name: $type)?) -> Result<Self::Value, E> {
            self.0.$method($($name)?)
        }
    )*};
}

macro_rules! pass_input {
    ($($method:ident($input:ident))*) => {$(
        fn $method<I: $input<'de>>(self, input: I) -> Result<Self::Value, I::Error> {
            self.0.$method(WithRawValues(input))
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for WithRawValues<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    // The other methods for plain values call these.
    pass_value! {
        visit_none() visit_unit() visit_bool(value: bool) visit_f64(value: f64)
        visit_i64(value: i64) visit_i128(value: i128) visit_u64(value: u64) visit_u128(value: u128)
        visit_str(value: &str) visit_borrowed_str(value: &'de str)
        visit_bytes(value: &[u8]) visit_borrowed_bytes(value: &'de [u8])
    }

    pass_input! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer)
        visit_seq(SeqAccess) visit_map(MapAccess) visit_enum(EnumAccess)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for WithRawValues<S> {
    type Value = S::Value;

    pass_input! { deserialize(Deserializer) }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for WithRawValues<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(WithRawValues(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for WithRawValues<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(WithRawValues(seed))
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for WithRawValues<A> {
    type Error = A::Error;
    type Variant = WithRawValues<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        self.0.variant_seed(seed).map(|(name, variant)| (name, WithRawValues(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for WithRawValues<A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(WithRawValues(seed))
    }

    pass_visitor! { tuple_variant(length: usize) struct_variant(fields: Names) }
}
