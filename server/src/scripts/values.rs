//! Converts between values of Lua and commands or replies, as Redis does.
//!
//! Invariants:
//! - Tables are read without their metamethods, so a conversion runs no code of the script.
//! - A size is checked before anything is copied. A script can name one long string many times.
//! - Only a few references to values of Lua exist at a time, because mlua has a limit for them.

use std::convert::Infallible;
use std::io::Write as _;

use bytes::Bytes;
use mlua::{Error, Lua, LuaString, Table, Value};
use quorate_protocol::limits::{REQUEST_MAX, VALUES_MAX};
use quorate_protocol::reply::{Code, Reply};

use super::reply::ScriptReply;
use super::stack::{self, Made, Maker, TableMaker};
use super::work_limit;

/// Tables in a reply can be nested this deep.
const REPLY_DEPTH_MAX: usize = 32;
/// Each value of a reply counts as this number of bytes, in addition to its text.
const VALUE_BYTES: usize = 32;
/// The digits with which Lua 5.1 writes a number.
pub(super) const LUA_DIGITS: usize = 14;
/// The digits with which Redis writes a number. They are enough to read the same number back.
const EXACT_DIGITS: usize = 17;
/// A smaller number has at most `LUA_DIGITS` digits before its point.
const SHORT_NUMBER_END: u64 = 100_000_000_000_000;

/// Returns a number with at most this many digits, like `%.17g` in C.
pub(super) fn number_text(number: f64, digits: usize) -> String {
    let mut text = Vec::new();
    put_number(number, digits, &mut text);
    String::from_utf8(text).unwrap_or_default()
}

/// Appends `number_text`.
pub(super) fn put_number(number: f64, digits: usize, out: &mut Vec<u8>) {
    // Rounding to a given number of digits is slow, and most numbers need none.
    if let Some(whole) = integer(number).filter(|whole| whole.unsigned_abs() < SHORT_NUMBER_END) {
        return out.extend_from_slice(itoa::Buffer::new().format(whole).as_bytes());
    }
    if digits == LUA_DIGITS && (1e-4..SHORT_NUMBER_END as f64).contains(&number.abs()) {
        let start = out.len();
        if write!(out, "{number}").is_ok() && out.len() - start <= LUA_DIGITS {
            return;
        }
        out.truncate(start);
    }
    out.extend_from_slice(rounded_text(number, digits).as_bytes());
}

/// Returns the integer that equals a number. The negative zero has none.
pub(super) fn integer(number: f64) -> Option<i64> {
    #[expect(clippy::cast_possible_truncation, reason = "the result is compared with the number")]
    let whole = number as i64;
    ((whole as f64).to_bits() == number.to_bits()).then_some(whole)
}

fn rounded_text(number: f64, digits: usize) -> String {
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, Ok(exponent))) = scientific.split_once('e').map(|(m, e)| (m, e.parse::<isize>()))
    else {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    };
    let trim = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    match (digits - 1).checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => trim(&format!("{number:.decimals$}")),
        _ => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

/// Returns the value if it is a number. mlua calls numbers without a fraction integers.
pub(super) fn number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Converts the first `count` values of `args` to the words of a command. If they are invalid,
/// returns the text of the error.
pub(super) fn words(args: &Table, count: usize) -> Result<Result<Vec<Bytes>, &'static str>, Error> {
    let (mut words, mut bytes) = (Vec::new(), 0);
    for at in 1..=count {
        work_limit::spend(1)?;
        words.push(match args.raw_get(at)? {
            Value::String(text) => {
                bytes += text.as_bytes().len();
                if bytes > REQUEST_MAX {
                    return Ok(Err("the arguments of the command are too long"));
                }
                Bytes::copy_from_slice(&text.as_bytes())
            }
            Value::Integer(number) => number.to_string().into(),
            Value::Number(number) => number_text(number, EXACT_DIGITS).into(),
            _ => return Ok(Err("Lua redis lib command arguments must be strings or integers")),
        });
    }
    Ok(Ok(words))
}

/// Converts the reply to a command. Nil becomes false, unless the script has chosen RESP3.
pub(super) fn to_lua(lua: &Lua, reply: &Reply, is_resp3: bool) -> Result<Value, Error> {
    match reply {
        // These need no protected call.
        Reply::Nil if !is_resp3 => Ok(Value::Boolean(false)),
        Reply::Int(number) => Ok(Value::Number(*number as f64)),
        _ => stack::make(lua, |maker| Ok(make_reply(maker, reply, is_resp3))),
    }
}

fn make_reply<'a>(maker: Maker<'a>, reply: &Reply, is_resp3: bool) -> Made<'a> {
    match reply {
        Reply::Nil if is_resp3 => maker.nil(),
        Reply::Nil => maker.boolean(false),
        Reply::Int(number) => maker.number(*number as f64),
        Reply::Bulk(bytes) => maker.string(bytes),
        Reply::Status(word) => make_named(maker, "ok", |maker| maker.string(word.as_bytes())),
        Reply::Error(failure) => {
            make_named(maker, "err", |maker| maker.string(failure.to_string().as_bytes()))
        }
        Reply::Array(replies) => make_list(maker.table(replies.len(), 0), replies.iter(), is_resp3),
        Reply::Map(pairs) if is_resp3 => make_named(maker, "map", |maker| {
            let mut map = maker.table(0, pairs.len());
            for (name, value) in pairs {
                map.insert(|maker| make_reply(maker, name, true), |maker| make_reply(maker, value, true));
            }
            map.finish()
        }),
        Reply::Map(pairs) => make_list(
            maker.table(2 * pairs.len(), 0),
            pairs.iter().flat_map(|(name, value)| [name, value]),
            false,
        ),
    }
}

fn make_list<'a, 'r>(
    mut list: TableMaker<'a>,
    replies: impl Iterator<Item = &'r Reply>,
    is_resp3: bool,
) -> Made<'a> {
    for reply in replies {
        let Ok(_) = list.push::<Infallible>(|maker| Ok(Some(make_reply(maker, reply, is_resp3))));
    }
    list.finish()
}

/// Makes a table with one field.
fn make_named<'a>(maker: Maker<'a>, name: &str, value: impl FnOnce(Maker<'_>) -> Made<'_>) -> Made<'a> {
    let mut table = maker.table(0, 1);
    table.insert(|maker| maker.string(name.as_bytes()), value);
    table.finish()
}

/// Converts what a script returns into its reply: 3.9 becomes 3, an array ends at its first nil,
/// and without RESP3, true becomes 1 and false becomes nil.
pub(super) fn to_reply(value: &Value, is_resp3: bool) -> Result<ScriptReply, Error> {
    ReplyBuilder { is_resp3, room_bytes: VALUES_MAX }.value(value, 0)
}

struct ReplyBuilder {
    is_resp3: bool,
    /// The number of bytes that the reply may still have.
    room_bytes: usize,
}

impl ReplyBuilder {
    fn value(&mut self, value: &Value, depth: usize) -> Result<ScriptReply, Error> {
        work_limit::spend(1)?;
        self.reserve(VALUE_BYTES)?;
        Ok(ScriptReply::Plain(match value {
            Value::Table(table) => return self.table(table, depth),
            Value::Boolean(value) if self.is_resp3 => return Ok(ScriptReply::Boolean(*value)),
            Value::Boolean(true) => Reply::Int(1),
            Value::Integer(number) => Reply::Int(*number),
            #[expect(clippy::cast_possible_truncation, reason = "Redis truncates numbers")]
            Value::Number(number) => Reply::Int(*number as i64),
            Value::String(text) => Reply::Bulk(self.text(text)?),
            _ => Reply::Nil,
        }))
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<ScriptReply, Error> {
        if let Some(scalar) = self.scalar(table)? {
            return Ok(scalar);
        }
        if depth == REPLY_DEPTH_MAX {
            return Err(Error::runtime("the tables of the reply are nested too deep"));
        }
        let mut nested = |value: Value| self.value(&value, depth + 1);
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs =
                map.pairs().map(|pair| pair.and_then(|(name, value)| Ok((nested(name)?, nested(value)?))));
            pairs.collect::<Result<_, _>>().map(ScriptReply::Map)
        } else if let Value::Table(set) = table.raw_get("set")? {
            let members = set.pairs::<Value, Value>().map(|pair| nested(pair?.0));
            members.collect::<Result<_, _>>().map(ScriptReply::Set)
        } else {
            let values = table.sequence_values().map(|value| nested(value?));
            values.collect::<Result<_, _>>().map(ScriptReply::Array)
        }
    }

    /// Converts a table that stands for one value, such as `{ok = "FINE"}`.
    fn scalar(&mut self, table: &Table) -> Result<Option<ScriptReply>, Error> {
        if let Some(text) = self.text_field(table, "err")? {
            return Ok(Some(ScriptReply::Plain(Reply::error(Code::Script, String::from_utf8_lossy(&text)))));
        }
        if let Some(text) = self.text_field(table, "ok")? {
            return Ok(Some(ScriptReply::Status(text)));
        }
        if let Some(number) = number(&table.raw_get("double")?) {
            // RESP has no sign for "not a number".
            let number = if number.is_nan() { number.abs() } else { number };
            return Ok(Some(ScriptReply::Double(number_text(number, EXACT_DIGITS).into())));
        }
        if let Some(digits) = self.text_field(table, "big_number")? {
            return Ok(Some(ScriptReply::BigNumber(digits)));
        }
        if let Value::Table(fields) = table.raw_get("verbatim_string")?
            && let Some(format) = self.text_field(&fields, "format")?
            && let Some(text) = self.text_field(&fields, "string")?
        {
            let format = [0, 1, 2].map(|at| format.get(at).copied().unwrap_or(b' '));
            return Ok(Some(ScriptReply::Verbatim(format, text)));
        }
        Ok(None)
    }

    fn text_field(&mut self, table: &Table, name: &str) -> Result<Option<Bytes>, Error> {
        match table.raw_get(name)? {
            Value::String(text) => self.text(&text).map(Some),
            value => Ok(number(&value).map(|number| number_text(number, LUA_DIGITS).into())),
        }
    }

    fn text(&mut self, text: &LuaString) -> Result<Bytes, Error> {
        let text = text.as_bytes();
        self.reserve(text.len())?;
        Ok(Bytes::copy_from_slice(&text))
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        let room_bytes = self.room_bytes.checked_sub(bytes);
        self.room_bytes = room_bytes.ok_or_else(|| Error::runtime("the reply is too large"))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_by_c() {
        let lua = Lua::new();
        let in_c: mlua::Function = lua.load("return string.format").eval().unwrap();
        let special = [0.0, 0.1, 1.0 / 3.0, 99_999_999_999_999.5, 0.000_099_999_999_999_999_99, f64::MAX];
        let powers = (-30..30).flat_map(|exponent| [1.0, 2.5].map(|factor| factor * 10_f64.powi(exponent)));
        let mixed = (1..5000_i32).map(|n| f64::from(n).powi(n % 5) / 10_f64.powi(n % 19));
        for number in special
            .into_iter()
            .chain(powers)
            .chain(mixed)
            .chain([f64::INFINITY, f64::NAN])
            .flat_map(|n| [n, -n])
        {
            for digits in [LUA_DIGITS, EXACT_DIGITS] {
                let expected: String = in_c.call((format!("%.{digits}g"), number)).unwrap();
                assert_eq!(number_text(number, digits), expected);
            }
        }
    }
}
