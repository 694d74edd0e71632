//! Encodes the arguments of commands.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::op::DEFAULT_GROUP;

/// Adds an option and its value to a command's arguments, unless the value is `None`.
pub(crate) fn option(args: &mut Vec<Bytes>, name: &'static str, value: Option<impl Display>) {
    if let Some(value) = value {
        args.push(Bytes::from_static(name.as_bytes()));
        args.push(Bytes::from(value.to_string()));
    }
}

/// Adds an option and its value to a command's arguments, unless the value is `None`. The value may
/// be any bytes.
pub(crate) fn option_bytes(args: &mut Vec<Bytes>, name: &'static str, value: Option<Bytes>) {
    if let Some(value) = value {
        args.push(Bytes::from_static(name.as_bytes()));
        args.push(value);
    }
}

/// Adds an option without a value to a command's arguments if `wanted` is true.
pub(crate) fn flag(args: &mut Vec<Bytes>, name: &'static str, wanted: bool) {
    if wanted {
        args.push(Bytes::from_static(name.as_bytes()));
    }
}

/// Returns a consumer group in the form in which this crate stores it: `None` for the default
/// group, otherwise its name.
pub(crate) fn group_option(group: impl Into<Bytes>) -> Option<Bytes> {
    Some(group.into()).filter(|group| group != DEFAULT_GROUP)
}

/// Returns a duration in milliseconds, rounded up.
pub(crate) fn millis(duration: Duration) -> u64 {
    let up = u128::from(!duration.subsec_nanos().is_multiple_of(1_000_000));
    u64::try_from(duration.as_millis() + up).unwrap_or(u64::MAX)
}
