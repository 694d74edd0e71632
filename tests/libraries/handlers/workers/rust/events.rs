//! Reports events to the runner. Log lines and outcomes come from the library's `tracing` output.

use std::collections::BTreeMap;
use std::fmt::Debug;

use quorate_client::tasks::JobContext;
use serde::Serialize;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

#[derive(Default, Serialize)]
pub(crate) struct Event<'a> {
    pub(crate) event: &'a str,
    pub(crate) text: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) attempt: u32,
    pub(crate) failures: u32,
}

impl Event<'_> {
    pub(crate) fn report(&self) {
        println!("{}", serde_json::to_string(self).expect("an event is JSON"));
    }
}

pub(crate) fn report(event: &str, job: &JobContext, text: &str) {
    Event { event, text, topic: job.topic(), attempt: job.attempt(), failures: job.failures() }.report();
}

#[derive(Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Fields {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

pub(crate) struct Reporter;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Reporter {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        context.span(id).expect("the span is new").extensions_mut().insert(fields);
    }

    fn on_event(&self, event: &tracing::Event<'_>, context: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let mut text = fields.0.remove("message").unwrap_or_default();
        if text == "the delivery has ended" {
            let span = context.event_span(event).expect("a delivery has a span");
            report_outcome(span.extensions().get().expect("each span has its fields"), &fields);
        } else if *event.metadata().level() <= Level::WARN {
            // A line must name its job itself, because a log of warnings has no spans.
            text.extend(fields.0.iter().map(|(name, value)| format!(" {name}={value}")));
            Event { event: "log", text: &text, ..Event::default() }.report();
        }
    }
}

fn report_outcome(job: &Fields, end: &Fields) {
    if job.get("name") != "program" {
        return;
    }
    let text = match end.get("outcome") {
        "committed" => String::new(),
        "retry" => format!("Retry {}", end.get("reason")),
        outcome => format!("{outcome} {}", end.get("reason")),
    };
    let attempt = job.get("attempt").parse().expect("the span has the attempt");
    Event { event: "outcome", text: &text, topic: job.get("topic"), attempt, failures: 0 }.report();
}
