//! Reports how each delivery of a task has ended, as its span `job` says.

use std::collections::BTreeMap;
use std::fmt::Debug;

use tracing::Subscriber;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

pub(crate) struct Outcomes;

#[derive(Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Outcomes {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        context.span(id).expect("an open span").extensions_mut().insert(fields);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let span = context.span(id).expect("an open span");
        let mut extensions = span.extensions_mut();
        let fields = extensions.get_mut::<Fields>().expect("the fields of the span");
        values.record(fields);
        let Some(outcome) = fields.0.remove("outcome") else { return };
        let topic = &fields.0["topic"];
        match outcome.as_str() {
            "committed" if topic.ends_with(":clock") => println!("rang {topic} {}", fields.0["id"]),
            "committed" => println!("outcome {topic} ok"),
            "postponed" => println!("outcome {topic} postponed"),
            _ => println!("outcome {topic} error"),
        }
    }
}
