//! `cjson.encode` and `cjson.decode` of scripts.
//!
//! Invariant: each value counts as a step, and decoded values are only stored in the interpreter.
//! So the limits of the script apply.

use std::ffi::c_int;
use std::fmt;

use mlua::{Error, Lua, LuaString, Value};
use quorate_protocol::limits::VALUES_MAX;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::stack::{self, Made, Maker, Slot, TableSlot};
use super::values::{LUA_DIGITS, integer, put_number};
use super::work_limit;

/// Tables can be nested this deep. serde_json has the same limit for decoding.
const DEPTH_MAX: usize = 127;
/// An array that is longer than this must have a value at half of its positions.
const SPARSE_ARRAY_MAX: i64 = 10;
/// A string is written in pieces of this length, so that it exceeds the limit only a little.
const PIECE_BYTES: usize = 4096;

/// Returns a value as JSON, with the same bytes as the library cjson of Redis.
pub(super) fn encode(lua: &Lua, value: &Value) -> Result<Value, Error> {
    let mut out = Vec::new();
    stack::read(lua, value, |value| put_value(value, 0, &mut out))?;
    lua.create_string(out).map(Value::String)
}

fn refusal(what: &str) -> Error {
    Error::runtime(format!("Cannot serialise {what}"))
}

fn put_value(value: Slot<'_>, depth: usize, out: &mut Vec<u8>) -> Result<(), Error> {
    work_limit::spend(1)?;
    check_length(out.len())?;
    match value {
        Slot::Number(number) if number.is_finite() => put_number(number, LUA_DIGITS, out),
        Slot::Number(_) => return Err(refusal("number: must not be NaN or Inf")),
        Slot::Nil | Slot::Null => out.extend(b"null"),
        Slot::Boolean(true) => out.extend(b"true"),
        Slot::Boolean(false) => out.extend(b"false"),
        Slot::String(text) => put_string(text, out)?,
        Slot::Table(_) if depth == DEPTH_MAX => return Err(refusal("table: excessive nesting")),
        Slot::Table(table) => match array_length(table)? {
            0 => put_object(table, depth + 1, out)?,
            length => put_array(table, length, depth + 1, out)?,
        },
        Slot::Other(kind) => return Err(refusal(&format!("{}: type not supported", kind.to_string_lossy()))),
    }
    Ok(())
}

/// Returns the highest key of a table whose keys all are positive integers, and otherwise 0.
fn array_length(table: TableSlot<'_>) -> Result<c_int, Error> {
    let (mut length, mut count) = (0, 0);
    // The error is `None` at a key of another kind.
    let counted = table.try_for_each(|key, _| {
        work_limit::spend(1)?;
        let Slot::Number(key) = key else { return Err(None) };
        length = length.max(integer(key).filter(|key| *key > 0).ok_or(None)?);
        count += 1;
        Ok(())
    });
    if let Err(error) = counted {
        return error.map_or(Ok(0), Err);
    }
    let is_dense = length <= SPARSE_ARRAY_MAX.max(2 * count);
    c_int::try_from(length)
        .ok()
        .filter(|_| is_dense)
        .ok_or_else(|| refusal("table: excessively sparse array"))
}

fn put_array(table: TableSlot<'_>, length: c_int, depth: usize, out: &mut Vec<u8>) -> Result<(), Error> {
    for at in 1..=length {
        out.push(if at == 1 { b'[' } else { b',' });
        table.with_item(at, |item| put_value(item, depth, out))?;
    }
    out.push(b']');
    Ok(())
}

fn put_object(table: TableSlot<'_>, depth: usize, out: &mut Vec<u8>) -> Result<(), Error> {
    out.push(b'{');
    let start = out.len();
    table.try_for_each(|key, value| {
        if out.len() > start {
            out.push(b',');
        }
        match key {
            Slot::String(name) => put_string(name, out)?,
            Slot::Number(number) => {
                out.push(b'"');
                put_number(number, LUA_DIGITS, out);
                out.push(b'"');
            }
            _ => return Err(refusal("table: key must be a number or string")),
        }
        out.push(b':');
        put_value(value, depth, out)
    })?;
    out.push(b'}');
    Ok(())
}

/// Unlike serde_json, cjson escapes `/`, and accepts bytes that are not UTF-8.
fn put_string(text: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/') || byte.is_ascii_control();
    out.push(b'"');
    for piece in text.chunks(PIECE_BYTES) {
        for run in piece.split_inclusive(needs_escape) {
            match run.split_last() {
                Some((last, plain)) if needs_escape(last) => {
                    out.extend_from_slice(plain);
                    put_escape(*last, out);
                }
                _ => out.extend_from_slice(run),
            }
        }
        check_length(out.len())?;
    }
    out.push(b'"');
    Ok(())
}

fn put_escape(byte: u8, out: &mut Vec<u8>) {
    match byte {
        b'"' | b'\\' | b'/' => out.extend([b'\\', byte]),
        8 => out.extend(b"\\b"),
        12 => out.extend(b"\\f"),
        b'\t' | b'\n' | b'\r' => out.extend(byte.escape_ascii()),
        _ => out.extend(format!("\\u{byte:04x}").bytes()),
    }
}

fn check_length(bytes: usize) -> Result<(), Error> {
    if bytes > VALUES_MAX { Err(refusal("value: the text is too long")) } else { Ok(()) }
}

/// Returns the value of a JSON text. `null` becomes `cjson.null`.
pub(super) fn decode(lua: &Lua, text: &LuaString) -> Result<Value, Error> {
    let text = text.as_bytes();
    let mut parser = serde_json::Deserializer::from_slice(&text);
    stack::make(lua, |maker| {
        let made = Builder(maker).deserialize(&mut parser).and_then(|made| parser.end().map(|()| made));
        made.map_err(|error| Error::runtime(format!("Cannot decode JSON: {error}")))
    })
}

/// Creates a value of Lua while serde_json parses.
struct Builder<'a>(Maker<'a>);

impl<'de, 'a> DeserializeSeed<'de> for Builder<'a> {
    type Value = Made<'a>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Made<'a>, D::Error> {
        work_limit::spend(1).map_err(de::Error::custom)?;
        parser.deserialize_any(self)
    }
}

impl<'de, 'a> Visitor<'de> for Builder<'a> {
    type Value = Made<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Made<'a>, E> {
        Ok(self.0.null())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Made<'a>, E> {
        Ok(self.0.boolean(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Made<'a>, E> {
        Ok(self.0.number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Made<'a>, E> {
        Ok(self.0.number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Made<'a>, E> {
        Ok(self.0.number(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Made<'a>, E> {
        Ok(self.0.string(text.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Made<'a>, A::Error> {
        let mut table = self.0.table(0, 0);
        while table.push(|maker| values.next_element_seed(Builder(maker)))? {}
        Ok(table.finish())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Made<'a>, A::Error> {
        let mut table = self.0.table(0, 0);
        while table.set(
            &mut pairs,
            |pairs, maker| pairs.next_key_seed(Builder(maker)),
            |pairs, maker| pairs.next_value_seed(Builder(maker)).map(Some),
        )? {}
        Ok(table.finish())
    }
}
