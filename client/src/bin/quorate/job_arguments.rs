//! The arguments of `quorate job` and `quorate queue`.

use bytes::Bytes;
use clap::Subcommand;
use clap::builder::TypedValueParser as _;
use quorate_protocol::inspection::{STATES, SearchCursor};
use quorate_security::input;

use crate::shell_words::word;
use crate::typed_time;

#[derive(Debug, Subcommand)]
pub(crate) enum JobVerb {
    /// Search many topics for jobs, dead letters and the events of their history, newest first.
    Find(JobSearch),
    /// List the jobs of a topic, oldest first. For its dead letters, add --state dead.
    List(JobList),
    /// Count the dead letters of a topic by the first line of their reason, without its ids.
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
        /// The id that the publisher got, or the present id.
        #[arg(value_parser = job_id, required_unless_present = "name")]
        id: Option<u64>,
        /// The NAME of the job, instead of its id.
        #[arg(long, value_parser = word(), conflicts_with = "id")]
        name: Option<Bytes>,
    },
    /// Give a value to a job that waits for a signal, or end its sleep.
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
    /// Append a message to the inbox of a job. It needs feature level 6.
    Send {
        #[command(flatten)]
        job: JobId,
        /// JSON, such as '"cancel"' or '{"price": 12}'.
        #[arg(allow_negative_numbers = true, value_parser = message_text)]
        value: String,
        /// A second message with this ID adds nothing. Default: a random one.
        #[arg(long, value_name = "TEXT", value_parser = word())]
        message_id: Option<Bytes>,
    },
    /// Discard a message or signal that a job cannot read. It needs feature level 7.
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
        /// Also run their failed children again, and theirs. `job show` says which.
        #[arg(long)]
        children: bool,
    },
    /// Remove jobs in any state. A handler that works on one can no longer commit.
    Remove {
        #[command(flatten)]
        jobs: JobSelection,
        /// Also free the ID or NAME of PUB, so that a new job with it is no duplicate.
        #[arg(long)]
        forget_id: bool,
        /// Also remove their open children, and theirs. Dead letters stay.
        #[arg(long)]
        children: bool,
        /// Also remove their open and dead children, and theirs. It needs feature level 6.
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
    /// Only the jobs with this text in their body or reason. The case of A to Z does not matter.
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
    /// Only the jobs with this text in their body or reason. The case of A to Z does not matter.
    #[arg(long, value_name = "TEXT", value_parser = word())]
    pub(crate) contains: Option<Bytes>,
    /// Only the jobs in this state; from `done` on, those with such an event.
    #[arg(long, ignore_case = true, value_parser = STATES)]
    pub(crate) state: Option<String>,
    /// Only from this time on: 2h (ago), yesterday, 14:30, 2026-03-02 or '2026-03-02 14:30+01:00'.
    /// Without a zone, it is in UTC. For a history, it needs feature level 6.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = typed_time::moment)]
    pub(crate) since: Option<u64>,
    /// Only before this time. A day means its start.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = typed_time::moment)]
    pub(crate) until: Option<u64>,
    /// Continue an earlier search, which has printed this cursor. For a history, it needs feature
    /// level 6.
    #[arg(long, value_parser = word().try_map(|text| search_cursor(&text)))]
    pub(crate) cursor: Option<SearchCursor>,
    /// List at most this many jobs.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) count: u16,
    /// Stop the search after this time, such as 2m; a number alone means milliseconds.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = input::milliseconds)]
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
    /// Continue an earlier list, which has printed this cursor.
    #[arg(long, value_parser = word())]
    pub(crate) cursor: Option<Bytes>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobId {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// The id that the publisher got, or the present id.
    #[arg(value_parser = job_id)]
    pub(crate) id: u64,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobSelection {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// The id that the publisher got, which names the job in all groups, or the present id.
    #[arg(value_name = "ID", value_parser = job_id, required_unless_present_any = ["all", "name"])]
    #[arg(conflicts_with_all = ["all", "yes", "JobFilter"])]
    pub(crate) ids: Vec<u64>,
    /// The NAME of one job, instead of its id.
    #[arg(long, value_parser = word(), conflicts_with_all = ["ids", "all", "yes", "JobFilter"])]
    pub(crate) name: Option<Bytes>,
    /// All jobs that `job list` finds with the same flags. They are counted first.
    #[arg(long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) filter: JobFilter,
    /// With --all: do not ask. Without a terminal, nothing changes unless this is given.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QueueVerb {
    /// Stop the deliveries. Publishing goes on, and workers finish the jobs that they have.
    Pause(Deliveries),
    /// End a pause.
    Resume(Deliveries),
    /// List the tenants of a topic with their jobs, dead letters and limits, the largest first.
    Tenants(TenantList),
    /// Forget the names and IDs of old jobs, so that they no longer refuse duplicates. It needs
    /// feature level 6.
    Forget(OldNames),
}

#[derive(Debug, clap::Args)]
pub(crate) struct OldNames {
    /// The topic.
    #[arg(value_parser = word())]
    pub(crate) topic: Bytes,
    /// The least time since the job of a name has ended, or since an ID was used, such as 7d.
    #[arg(long, value_name = "TIME", value_parser = typed_time::age)]
    pub(crate) older: u64,
    /// Do not ask. Without a terminal, nothing changes unless this is given.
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
