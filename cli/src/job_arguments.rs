//! The arguments of `quorate job` and `quorate queue`.

use bytes::Bytes;
use clap::Subcommand;
use clap::builder::TypedValueParser as _;
use quorate_inspection::{STATES, SearchCursor};

use crate::shell_words::word;
use crate::typed_time;

#[derive(Debug, Subcommand)]
pub(crate) enum JobVerb {
    /// Search many topics for jobs, dead letters and history events, newest first.
    Find(JobSearch),
    /// List the jobs of a topic, oldest first. For its dead letters, add --state dead.
    List(JobList),
    /// Count a topic's dead letters by the first line of their reason, ignoring ids.
    Reasons {
        /// The topic.
        #[arg(value_parser = word())]
        topic: Bytes,
        #[command(flatten)]
        filter: JobFilter,
    },
    /// Show a job: its state in each group, its headers, body and steps, why it has failed, its
    /// history, result and progress.
    Show {
        /// The topic.
        #[arg(value_parser = word())]
        topic: Bytes,
        /// The job's first or current id.
        #[arg(value_parser = job_id, required_unless_present = "name")]
        id: Option<u64>,
        /// The NAME of the job, instead of its id.
        #[arg(long, value_parser = word(), conflicts_with = "id")]
        name: Option<Bytes>,
    },
    /// Send a signal to a job, or wake it from a sleep.
    Signal {
        #[command(flatten)]
        job: JobId,
        /// The name of the wait or the sleep.
        #[arg(value_parser = word())]
        name: Bytes,
        /// JSON, such as true or '"a text"'.
        #[arg(default_value = "null", allow_negative_numbers = true, value_parser = json_text)]
        value: String,
    },
    /// Append a message to a job's inbox.
    Send {
        #[command(flatten)]
        job: JobId,
        /// JSON, such as '"cancel"' or '{"price": 12}'.
        #[arg(allow_negative_numbers = true, value_parser = message_text)]
        value: String,
        /// The message's deduplication ID. Default: random.
        #[arg(long, value_name = "TEXT", value_parser = word())]
        message_id: Option<Bytes>,
    },
    /// Discard a message or signal that a job cannot read.
    Reopen {
        #[command(flatten)]
        job: JobId,
        /// The name of the receive or the signal, which then waits again.
        #[arg(value_parser = word())]
        name: Bytes,
    },
    /// Make dead letters and delayed jobs ready.
    Retry {
        #[command(flatten)]
        jobs: JobSelection,
        /// Also retry failed children, recursively. `job show` lists them.
        #[arg(long)]
        children: bool,
    },
    /// Remove jobs in any state. Their running handlers can no longer commit.
    Remove {
        #[command(flatten)]
        jobs: JobSelection,
        /// Also free the job's deduplication ID or NAME for reuse.
        #[arg(long)]
        forget_id: bool,
        /// Also remove open children, recursively. Dead letters stay.
        #[arg(long)]
        children: bool,
        /// Also remove open and dead children, recursively.
        #[arg(long)]
        dead_children: bool,
    },
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct JobFilter {
    /// Only the jobs in this state.
    #[arg(long, ignore_case = true, value_parser = ["ready", "delayed", "leased", "dead"])]
    pub(crate) state: Option<String>,
    /// Only the jobs of this consumer group.
    #[arg(long, value_parser = word())]
    pub(crate) group: Option<Bytes>,
    /// Only the jobs of this tenant.
    #[arg(long, value_parser = word())]
    pub(crate) tenant: Option<Bytes>,
    /// Only the jobs with this KEY.
    #[arg(long, value_parser = word())]
    pub(crate) key: Option<Bytes>,
    /// Only the jobs with this text in their body or reason, ignoring case.
    #[arg(long, value_name = "TEXT", value_parser = word())]
    pub(crate) contains: Option<Bytes>,
    /// Only the jobs whose reason has exactly this first line. In it, `<id>` stands for any id.
    #[arg(long, value_name = "LINE", value_parser = word())]
    pub(crate) reason: Option<Bytes>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobSearch {
    /// Only the topics that match this pattern, such as 'shop:*'. Default: all that the user may
    /// read, up to 1,000.
    #[arg(value_parser = word())]
    pub(crate) pattern: Option<Bytes>,
    /// Only the jobs with this NAME.
    #[arg(long, value_parser = word())]
    pub(crate) name: Option<Bytes>,
    /// Only the jobs of this tenant.
    #[arg(long, value_parser = word())]
    pub(crate) tenant: Option<Bytes>,
    /// Only the jobs with this KEY.
    #[arg(long, value_parser = word())]
    pub(crate) key: Option<Bytes>,
    /// Only the jobs with this text in their body or reason, ignoring case.
    #[arg(long, value_name = "TEXT", value_parser = word())]
    pub(crate) contains: Option<Bytes>,
    /// Only the jobs in this state; from `done` on, those with such an event.
    #[arg(long, ignore_case = true, value_parser = STATES)]
    pub(crate) state: Option<String>,
    /// Only from this time on: 2h (ago), yesterday, 14:30, 2026-03-02 or '2026-03-02 14:30+01:00'.
    /// Without a zone, it is in UTC.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = typed_time::moment)]
    pub(crate) since: Option<u64>,
    /// Only before this time. A day means its start.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = typed_time::moment)]
    pub(crate) until: Option<u64>,
    /// Continue a search from this cursor.
    #[arg(long, value_parser = word().try_map(|text| search_cursor(&text)))]
    pub(crate) cursor: Option<SearchCursor>,
    /// List at most this many jobs.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) count: u16,
    /// Stop the search after this time, such as 2m; a number alone means milliseconds.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = |text: &str| typed_time::milliseconds(text, 0))]
    pub(crate) timeout: u64,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobList {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    #[command(flatten)]
    pub(crate) filter: JobFilter,
    /// List at most this many jobs.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) count: u16,
    /// Continue a list from this cursor.
    #[arg(long, value_parser = word())]
    pub(crate) cursor: Option<Bytes>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobId {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// The job's first or current id.
    #[arg(value_parser = job_id)]
    pub(crate) id: u64,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobSelection {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// The job's first id, which selects it in all groups, or its current id. A retry takes
    /// --group to select it in one.
    #[arg(value_name = "ID", value_parser = job_id, required_unless_present_any = ["all", "name"])]
    #[arg(conflicts_with_all = ["all", "yes", "state", "tenant", "key", "contains", "reason"])]
    pub(crate) ids: Vec<u64>,
    /// The NAME of one job, instead of its id.
    #[arg(long, value_parser = word())]
    #[arg(conflicts_with_all = ["ids", "all", "yes", "state", "tenant", "key", "contains", "reason"])]
    pub(crate) name: Option<Bytes>,
    /// All jobs that `job list` finds with the same flags. They are counted first.
    #[arg(long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) filter: JobFilter,
    /// With --all: skip the confirmation. Required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QueueVerb {
    /// Pause delivery. Publishing and running jobs continue.
    Pause(Deliveries),
    /// Resume delivery.
    Resume(Deliveries),
    /// List the tenants of a topic with their jobs, dead letters and limits, the largest first.
    Tenants(TenantList),
    /// Free the names and deduplication IDs of old jobs, so that duplicates run again.
    Forget(OldNames),
}

#[derive(Debug, clap::Args)]
pub(crate) struct OldNames {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// Minimum time since the named job finished, or since the ID was used, such as 7d.
    #[arg(long, value_name = "TIME", value_parser = typed_time::age)]
    pub(crate) older: u64,
    /// Skip the confirmation. Required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Deliveries {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// Only this consumer group. Default: all groups.
    #[arg(long, value_parser = word())]
    pub(crate) group: Option<Bytes>,
    /// Only the jobs of this tenant, in all groups.
    #[arg(long, value_parser = word(), conflicts_with = "group")]
    pub(crate) tenant: Option<Bytes>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TenantList {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// Only the tenants that match this pattern, such as 'eu-*'.
    #[arg(value_parser = word())]
    pub(crate) pattern: Option<Bytes>,
    /// The consumer group whose jobs are counted, unless it is the default one.
    #[arg(long, value_parser = word())]
    pub(crate) group: Option<Bytes>,
    /// List at most this many tenants.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) count: u32,
}

fn json_text(text: &str) -> Result<String, String> {
    let fault = |error| format!(r#"it is not JSON ({error}); write a text as '"text"'"#);
    serde_json::from_str::<serde_json::Value>(text).map(|_| text.to_owned()).map_err(fault)
}

fn message_text(text: &str) -> Result<String, String> {
    if text.trim() == "null" {
        return Err("a job cannot tell null from a timeout; send another value".to_owned());
    }
    json_text(text)
}

fn search_cursor(text: &[u8]) -> Result<SearchCursor, &'static str> {
    SearchCursor::parse(text).ok_or("give the cursor that `quorate job find` has printed")
}

fn job_id(text: &str) -> Result<u64, &'static str> {
    let id = text.trim().parse::<i64>().ok().and_then(|id| u64::try_from(id).ok());
    id.ok_or("give a number that PUB has returned, or that `quorate job list` shows")
}
