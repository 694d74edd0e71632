//! A metric with its samples, and its form in the text format of Prometheus.
//!
//! Invariant: a label may have any bytes as its value, and different bytes give different text.

use std::fmt::{self, Write as _};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::statistics::histogram::{BOUNDS_US, Buckets};

/// The value of one sample.
#[derive(Debug)]
pub enum Value {
    /// A count or a size.
    Integer(u64),
    /// A duration in seconds.
    Seconds(f64),
    /// The durations of a histogram: their sum, and each upper bound with the number of durations
    /// in its bucket. All times are seconds.
    Durations(f64, Vec<(f64, u64)>),
}

impl Value {
    /// A duration of this many milliseconds.
    #[must_use]
    pub fn from_ms(ms: u64) -> Self {
        Self::Seconds(ms as f64 / 1e3)
    }

    /// A histogram whose last count has no bound. A second has `per_second` units of the bounds and
    /// of the sum.
    #[must_use]
    pub fn durations(bounds: &[u64], counts: &[u64], sum: u64, per_second: f64) -> Self {
        let bounds = bounds.iter().map(|&bound| bound as f64 / per_second).chain([f64::INFINITY]);
        Self::Durations(sum as f64 / per_second, bounds.zip(counts.iter().copied()).collect())
    }
}

impl From<u64> for Value {
    fn from(n: u64) -> Self {
        Self::Integer(n)
    }
}

impl From<usize> for Value {
    fn from(n: usize) -> Self {
        Self::Integer(n as u64)
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }
}

impl From<Buckets> for Value {
    fn from(buckets: Buckets) -> Self {
        Self::durations(&BOUNDS_US, &buckets.counts, buckets.sum_us, 1e6)
    }
}

/// The names of labels with their escaped values.
type Labels = Vec<(&'static str, String)>;

/// All samples with one name. The name has neither the prefix `quorate_` nor the suffix `_total`.
#[derive(Debug)]
pub struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, Value)>,
}

impl Family {
    /// A number that only rises, or starts again at 0. It has no sample yet.
    #[must_use]
    pub fn counter(name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind: MetricType::Counter, samples: Vec::new() }
    }

    /// A number that rises and falls. It has no sample yet.
    #[must_use]
    pub fn gauge(name: &'static str, help: &'static str) -> Self {
        Self { kind: MetricType::Gauge, ..Self::counter(name, help) }
    }

    /// Durations in buckets. It has no sample yet.
    #[must_use]
    pub fn histogram(name: &'static str, help: &'static str) -> Self {
        Self { kind: MetricType::Histogram, ..Self::counter(name, help) }
    }

    /// Adds a sample with these labels.
    pub fn add(&mut self, labels: &[(&'static str, &[u8])], value: impl Into<Value>) {
        self.samples
            .push((labels.iter().map(|(name, value)| (*name, escaped(value))).collect(), value.into()));
    }

    /// Adds a sample without labels.
    #[must_use]
    pub fn of(self, value: impl Into<Value>) -> Self {
        self.if_known(Some(value))
    }

    /// Adds a sample without labels, if there is a value.
    #[must_use]
    pub fn if_known(mut self, value: Option<impl Into<Value>>) -> Self {
        self.samples.extend(value.map(|value| (Labels::new(), value.into())));
        self
    }

    /// Adds a sample for each value of one label.
    #[must_use]
    pub fn by(
        mut self,
        label: &'static str,
        samples: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Value>)>,
    ) -> Self {
        for (text, value) in samples {
            self.add(&[(label, text.as_ref())], value);
        }
        self
    }

    fn encode_value(&self, value: &Value, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        let is_counter = matches!(self.kind, MetricType::Counter);
        match value {
            Value::Integer(n) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(n, None),
            Value::Seconds(n) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(n, None),
            Value::Integer(n) => encoder.encode_gauge(&i64::try_from(*n).unwrap_or(i64::MAX)),
            Value::Seconds(n) => encoder.encode_gauge(n),
            Value::Durations(sum, buckets) => {
                let count = buckets.iter().map(|(_, count)| count).sum();
                encoder.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)
            }
        }
    }
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        self.samples.iter().try_for_each(|(labels, value)| match &labels[..] {
            [] => self.encode_value(value, &mut family),
            _ => self.encode_value(value, &mut family.encode_family(labels)?),
        })
    }
}

/// Returns the text for the value of a label, which the library then escapes for its format.
///
/// Prometheus reads a control character or a byte outside UTF-8 as `\xNN`, and a backslash as two.
fn escaped(value: &[u8]) -> String {
    fn push_bytes(text: &mut String, bytes: &[u8]) {
        // The result is ignored, because writing to a string cannot fail.
        for byte in bytes {
            _ = write!(text, r"\x{byte:02x}");
        }
    }
    let mut text = String::with_capacity(value.len());
    for chunk in value.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str(r"\\"),
                c if c.is_control() => push_bytes(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                c => text.push(c),
            }
        }
        push_bytes(&mut text, chunk.invalid());
    }
    text
}

/// Returns a whole page of metrics.
#[must_use]
pub fn encode(families: impl IntoIterator<Item = Family>) -> String {
    let mut registry = Registry::with_prefix("quorate");
    for family in families {
        registry.register_collector(Box::new(family));
    }
    let mut text = String::new();
    // The result is ignored, because writing to a string cannot fail.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_stays_within_its_label() {
        let names: [&[u8]; 4] = ["grüße".as_bytes(), b"a\"} 1\n", b"\xff", br"\xff"];
        let text = encode([Family::counter("sent", "Sent").by("topic", names.map(|name| (name, 1u64)))]);
        let expected = r#"# HELP quorate_sent Sent
# TYPE quorate_sent counter
quorate_sent_total{topic="grüße"} 1
quorate_sent_total{topic="a\"} 1\\x0a"} 1
quorate_sent_total{topic="\\xff"} 1
quorate_sent_total{topic="\\\\xff"} 1
# EOF
"#;
        assert_eq!(text, expected);
    }
}
