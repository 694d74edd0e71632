//! The problems of topics that refuse new jobs, because their history has no room.
//!
//! Nodes report this as a warning of their capacity, in the words of the refusal.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::cluster::ClusterState;
use super::problem::{Kind, Problem};
use super::text::{Place, Text};
use crate::reader::{bytes_in, field, rows_of};
use crate::workers::unescape;

const REFUSAL: &str = "' takes no new jobs, because ";

/// Replaces the problems that only repeat such a warning, for each node with its own figures.
pub(super) fn check(cluster: &ClusterState, problems: &mut Vec<Problem>) {
    let warnings = rows_of(&cluster.members).iter().flat_map(|member| rows_of(field(member, "warnings")));
    let by_topic = BTreeMap::from_iter(warnings.filter_map(|warning| parse(bytes_in(warning, "text"))));
    let is_repeated = |problem: &Problem| {
        let has_refusal = |text| str::from_utf8(text).is_ok_and(|text| text.contains(REFUSAL));
        problem.kind == Kind::Capacity && problem.text.parts.iter().any(|part| has_refusal(&part.text))
    };
    problems.retain(|problem| !is_repeated(problem));
    problems.extend(by_topic.into_iter().map(|(topic, (why, cure))| {
        let text = Text::of("The topic ").name(&topic, Some(Place::Table("topics", Some(topic.clone()))));
        let text = text.words(format!(" takes no new jobs, because {why}."));
        let advice = format!("Add {cure}. For a task, a lower keep also frees room.");
        Problem { topics: vec![topic], ..Problem::new(Kind::FullHistory, text, &advice) }
    }));
}

/// Returns the topic, what its history lacks, and what to add or do instead.
fn parse(warning: &[u8]) -> Option<(Bytes, (&str, &str))> {
    let (topic, rest) = str::from_utf8(warning).ok()?.strip_prefix("the topic '")?.split_once(REFUSAL)?;
    Some((unescape(topic.as_bytes())?, rest.split_once("; add ")?))
}
