//! Reads the parameters in the URL of a request.

use bytes::Bytes;
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use quorate_protocol::user_text::unescaped;

/// Returns the value of a parameter. It is empty if the parameter has none.
pub(super) fn parameter(request: &Parts, name: &str) -> Option<Bytes> {
    let mut pairs = request.uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(given, _)| *given == name)?;
    Some(percent_decode_str(&value.replace('+', " ")).collect())
}

/// Returns the name of a topic or group. The page sends it as it has received it, with escapes.
pub(super) fn name_parameter(request: &Parts, name: &str) -> Option<Vec<u8>> {
    parameter(request, name).map(|text| unescaped(&text))
}

/// Returns a pattern that a viewer has typed. It may begin with a name as the page shows it, so its
/// backslashes stand for themselves.
pub(super) fn pattern_parameter(request: &Parts, name: &str) -> Option<Bytes> {
    let typed = name_parameter(request, name)?;
    Some(typed.split(|byte| *byte == b'\\').collect::<Vec<_>>().join(&br"\\"[..]).into())
}
