//! Reads the table of commands, `rows.toml`.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rows {
    /// The texts of Lua scripts, by their names.
    pub(super) scripts: BTreeMap<String, String>,
    pub(super) groups: Vec<Group>,
}

/// Rows that use the same data.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    /// The number of names for which `<name>` stands. By default there is one.
    pub(super) names: Option<u64>,
    /// The steps that create the data. They run once for each name.
    #[serde(default)]
    pub(super) fill: Vec<String>,
    /// Replaces `fill` for Valkey.
    pub(super) valkey_fill: Option<Vec<String>>,
    /// The steps of a read. The rate of each row is compared with its rate.
    pub(super) beside: Option<Vec<String>>,
    pipeline: Option<u64>,
    clients: Option<u64>,
    rows: BTreeMap<String, Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Entry {
    Steps(Vec<String>),
    Row(Row),
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Row {
    /// The steps of one operation.
    pub(super) run: Vec<String>,
    /// Replaces `run` for Valkey.
    pub(super) valkey: Option<Vec<String>>,
    /// The number of operations that a client sends together.
    pub(super) pipeline: Option<u64>,
    pub(super) clients: Option<u64>,
    /// The number of connections that subscribe to the channel `news`.
    #[serde(default)]
    pub(super) subscribers: usize,
}

impl Rows {
    pub(super) fn read() -> Result<Self, String> {
        toml::from_str(include_str!("rows.toml")).map_err(|error| format!("invalid rows.toml: {error}"))
    }
}

impl Group {
    /// Returns the rows with their names, and with the settings that they inherit.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&str, Row)> {
        self.rows.iter().map(|(name, entry)| {
            let row = match entry {
                Entry::Steps(run) => Row { run: run.clone(), ..Row::default() },
                Entry::Row(row) => row.clone(),
            };
            let (pipeline, clients) = (row.pipeline.or(self.pipeline), row.clients.or(self.clients));
            (name.as_str(), Row { pipeline, clients, ..row })
        })
    }
}
