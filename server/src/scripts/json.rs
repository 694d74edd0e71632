//! `cjson.encode` and `cjson.decode` of scripts.
//!
//! Invariant: each value counts as a step, and decoded values are only stored in the interpreter.
//! So the limits of the script apply.

use std::fmt;

use mlua::{Error, Lua, LuaString, Table, Value};
use quorate_protocol::limits::VALUES_MAX;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::values::{LUA_DIGITS, number, number_text};
use super::work_limit;

/// Tables can be nested this deep. serde_json has the same limit for decoding.
const DEPTH_MAX: usize = 127;
/// An array that is longer than this must have a value at half of its positions.
const SPARSE_ARRAY_MAX: i64 = 10;

/// Returns a value as JSON, with the same bytes as the library cjson of Redis.
pub(super) fn encode(lua: &Lua, value: &Value) -> Result<Value, Error> {
    let mut out = Vec::new();
    put_value(value, 0, &mut out)?;
    lua.create_string(out).map(Value::String)
}

fn refusal(what: &str) -> Error {
    Error::runtime(format!("Cannot serialise {what}"))
}

fn put_value(value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<(), Error> {
    work_limit::spend(1)?;
    check_length(out.len())?;
    match (value, number(value)) {
        (_, Some(number)) if number.is_finite() => out.extend(number_text(number, LUA_DIGITS).bytes()),
        (_, Some(_)) => return Err(refusal("number: must not be NaN or Inf")),
        (Value::Nil | Value::LightUserData(_), _) => out.extend(b"null"),
        (Value::Boolean(value), _) => out.extend(value.to_string().bytes()),
        (Value::String(text), _) => put_string(&text.as_bytes(), out)?,
        (Value::Table(_), _) if depth == DEPTH_MAX => return Err(refusal("table: excessive nesting")),
        (Value::Table(table), _) => match array_length(table)? {
            0 => put_object(table, depth + 1, out)?,
            length => put_array(table, length, depth + 1, out)?,
        },
        _ => return Err(refusal(&format!("{}: type not supported", value.type_name()))),
    }
    Ok(())
}

/// Returns the highest key of a table whose keys all are positive integers, and otherwise 0.
fn array_length(table: &Table) -> Result<i64, Error> {
    let (mut length, mut count) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        work_limit::spend(1)?;
        let Value::Integer(key @ 1..) = pair?.0 else { return Ok(0) };
        length = length.max(key);
        count += 1;
    }
    if length > SPARSE_ARRAY_MAX.max(2 * count) {
        return Err(refusal("table: excessively sparse array"));
    }
    Ok(length)
}

fn put_array(table: &Table, length: i64, depth: usize, out: &mut Vec<u8>) -> Result<(), Error> {
    for at in 1..=length {
        out.push(if at == 1 { b'[' } else { b',' });
        put_value(&table.raw_get(at)?, depth, out)?;
    }
    out.push(b']');
    Ok(())
}

fn put_object(table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<(), Error> {
    out.push(b'{');
    for (at, pair) in table.pairs::<Value, Value>().enumerate() {
        let (key, value) = pair?;
        if at > 0 {
            out.push(b',');
        }
        match (&key, number(&key)) {
            (Value::String(name), _) => put_string(&name.as_bytes(), out)?,
            (_, Some(number)) => put_string(number_text(number, LUA_DIGITS).as_bytes(), out)?,
            _ => return Err(refusal("table: key must be a number or string")),
        }
        out.push(b':');
        put_value(&value, depth, out)?;
    }
    out.push(b'}');
    Ok(())
}

/// Unlike serde_json, cjson escapes `/`, and accepts bytes that are not UTF-8.
fn put_string(text: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    out.push(b'"');
    for &byte in text {
        check_length(out.len())?;
        match byte {
            b'"' | b'\\' | b'/' => out.extend([b'\\', byte]),
            8 => out.extend(b"\\b"),
            12 => out.extend(b"\\f"),
            b'\t' | b'\n' | b'\r' => out.extend(byte.escape_ascii()),
            _ if byte.is_ascii_control() => out.extend(format!("\\u{byte:04x}").bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
    Ok(())
}

fn check_length(bytes: usize) -> Result<(), Error> {
    if bytes > VALUES_MAX { Err(refusal("value: the text is too long")) } else { Ok(()) }
}

/// Returns the value of a JSON text. `null` becomes `cjson.null`.
pub(super) fn decode(lua: &Lua, text: &LuaString) -> Result<Value, Error> {
    let text = text.as_bytes();
    let mut parser = serde_json::Deserializer::from_slice(&text);
    let value = Builder(lua).deserialize(&mut parser).and_then(|value| parser.end().map(|()| value));
    value.map_err(|error| Error::runtime(format!("Cannot decode JSON: {error}")))
}

/// Creates the values of Lua while serde_json parses.
#[derive(Clone, Copy)]
struct Builder<'a>(&'a Lua);

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        work_limit::spend(1).map_err(de::Error::custom)?;
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        self.0.create_string(text).map(Value::String).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Value, A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some(value) = values.next_element_seed(self)? {
            table.raw_push(value).map_err(de::Error::custom)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Value, A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some((name, value)) = pairs.next_entry_seed(self, self)? {
            table.raw_set(name, value).map_err(de::Error::custom)?;
        }
        Ok(Value::Table(table))
    }
}
