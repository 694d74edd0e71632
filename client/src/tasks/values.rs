//! Converts bodies, results, steps and messages to JSON and back.
//!
//! Invariant: a value is stored only if it can be read back as its type. Errors are texts with the
//! path of the field.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json_lenient::Deserializer;
use serde_json_lenient::de::SliceRead;

use super::nulls::count_options;
use super::raw_values::WithRawValues;

/// Begins a stored result, step, message, signal or progress. A body has no prefix.
const PREFIX: &[u8] = b"json:";

pub(super) fn encode_body<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, String> {
    Ok(encode(value)?.slice(PREFIX.len()..))
}

/// Returns false if equal values can have different JSON, as with a `HashMap` inside.
pub(super) fn has_stable_json<T: Serialize + DeserializeOwned>(json: &[u8]) -> bool {
    let again = || serde_json::to_vec(&decode_body::<T>(json).ok()?).ok();
    // Each new map has a random order, which for two entries is the same in half of the cases.
    let first = again();
    (0..32).all(|_| again() == first)
}

/// Returns the stored form of a value.
pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, String> {
    let (stored, options) = write(value)?;
    let read_back: T =
        decode(&stored).map_err(|error| format!("it cannot be read back from its JSON: {error}"))?;
    if options > 0 && count_options(&read_back)? < options {
        return Err("it has a `Some` whose JSON is null, which would come back as `None`; use an enum".into());
    }
    Ok(stored)
}

/// Like `encode`, for progress and signals, whose readers choose the type.
pub(super) fn encode_plain<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, String> {
    Ok(write(value)?.0)
}

/// Returns the stored form, and how many `Some` the value has. Without a null, none can get lost,
/// and the count is 0.
fn write<T: Serialize + ?Sized>(value: &T) -> Result<(Bytes, usize), String> {
    let mut stored = Vec::with_capacity(128);
    stored.extend(PREFIX);
    if serde_json::to_writer(&mut stored, value).is_err() {
        // Tracking the path takes time for each field, so only the second pass does it.
        stored.truncate(PREFIX.len());
        let mut writer = serde_json::Serializer::new(&mut stored);
        serde_path_to_error::serialize(value, &mut writer).map_err(|error| error.to_string())?;
    }
    let options = if has_null(&stored) { count_options(value)? } else { 0 };
    Ok((stored.into(), options))
}

fn has_null(json: &[u8]) -> bool {
    // This search is quick in a debug build too.
    str::from_utf8(json).is_ok_and(|text| text.contains('n') && text.contains("null"))
}

pub(super) fn decode<T: DeserializeOwned>(stored: &[u8]) -> Result<T, String> {
    decode_body(stored.strip_prefix(PREFIX).ok_or("it does not begin with `json:`")?)
}

pub(super) fn decode_body<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    let mut input = reader(json);
    let value = T::deserialize(&mut input).or_else(|_| {
        // Tracking the path allocates for each field, so only the second pass does it.
        input = reader(json);
        serde_path_to_error::deserialize(WithRawValues(&mut input)).map_err(|error| error.to_string())
    })?;
    input.end().map(|()| value).map_err(|error| error.to_string())
}

/// By default, `serde_json` can misread the last bit of a float. Its feature against that would
/// change the whole program of the user, so a fork of it reads, with its extensions switched off.
fn reader(json: &[u8]) -> Deserializer<SliceRead<'_>> {
    let mut reader = Deserializer::from_slice(json);
    reader.set_allow_comments(false);
    reader.set_ignore_trailing_commas(false);
    reader
}
