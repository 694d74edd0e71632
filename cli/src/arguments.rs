//! Arguments of the command line.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use quorate_protocol::limits::LOCK_TTL;
use quorate_security::{Flags, Servers, Target, UrlText, input};

use crate::error::CliError;
use crate::job_arguments::{JobVerb, QueueVerb};
use crate::shell_words;
use crate::shell_words::word;
use crate::typed_time::milliseconds;

/// Sends commands to a Quorate cluster. `quorate SET key value` sends one command; `quorate help`
/// shows the main ones. Without a command, `quorate` reads commands line by line.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, disable_help_subcommand = true, after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// Client addresses of nodes; the first node that replies is used. They replace the hosts of a
    /// URL, whose login still applies.
    #[arg(
        short,
        long,
        global = true,
        env = "QUORATE_SERVER",
        hide_env_values = true,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        default_value = "127.0.0.1:7411"
    )]
    pub(crate) server: Vec<String>,
    #[arg(skip)]
    server_source: Option<ValueSource>,
    /// Nodes, credentials and database: quorates://USER:PASSWORD@HOST:PORT,…/0 or quorate://…
    /// without TLS. Other local users can see flags, so put passwords in the variable [env:
    /// QUORATE_URL]
    #[arg(long, global = true)]
    url: Option<UrlText>,
    /// Use TLS, and trust the CAs in this file instead of those of the system
    /// [env: QUORATE_CA_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Use TLS, and log in as root with the secret of the cluster [env: QUORATE_SECRET_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// The output format.
    #[arg(short, long, global = true, value_enum, ignore_case = true, default_value_t = Output::Text)]
    pub(crate) output: Output,
    /// The command. Without one, commands are read from the terminal or from standard input.
    #[command(subcommand)]
    pub(crate) verb: Option<Verb>,
}

impl Args {
    /// Parses the arguments of this process. Exits if they are wrong.
    pub(crate) fn read() -> Self {
        let matches = Self::command().get_matches();
        let args = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        Self { server_source: matches.value_source("server"), ..args }
    }

    /// Returns the start of a command line for the same cluster and login.
    pub(crate) fn program(&self) -> String {
        let mut line = "quorate".to_owned();
        if self.server_source == Some(ValueSource::CommandLine) {
            line += &shell_words::flag("server", self.server.join(",").as_bytes());
        }
        // It may contain a password.
        if self.url.is_some() {
            line += " --url URL";
        }
        for (name, path) in [("ca-file", &self.ca_file), ("secret-file", &self.secret_file)] {
            line.extend(path.iter().map(|path| shell_words::flag(name, path.as_os_str().as_encoded_bytes())));
        }
        line
    }

    /// Returns the nodes and the login, from the flags and the environment.
    pub(crate) fn target(&self) -> Result<Target, CliError> {
        let servers = match self.server_source {
            Some(ValueSource::CommandLine) => Servers::Flag(self.server.clone()),
            Some(ValueSource::EnvVariable) => Servers::Variable(self.server.clone()),
            _ => Servers::Default(self.server.clone()),
        };
        let (url, ca_file, secret_file) = (self.url.clone(), self.ca_file.clone(), self.secret_file.clone());
        let target = Target::from_flags(Flags { url, ca_file, secret_file }, servers)?;
        let target = match self.verb {
            // A health check runs with the variables of its node. It must not fail because the
            // secret file is broken, which the node survives, or because a user was changed.
            Some(Verb::Ready) => {
                let needs_trust = target.wants_tls && target.ca_file.is_none();
                let secret_file = target.secret_file.filter(|_| needs_trust || self.secret_file.is_some());
                Target { login: None, secret_file, database: 0, ..target }
            }
            None | Some(Verb::Other(_) | Verb::Import(_) | Verb::Follow { .. }) => target,
            // The keys of schedules are in database 0, and the other commands use no keys.
            _ => Target { database: 0, ..target },
        };
        target.check_login()?;
        Ok(target)
    }
}

const AFTER_HELP: &str = "\
Any other COMMAND is sent to the cluster unchanged. `quorate -- STATUS` sends a command whose name is listed above.
Exit codes: 0 success, 1 rejected by the cluster, 2 usage error, 3 in doubt, 66 no such job, 69 no node responds, \
73 a lock was not granted or a condition does not hold, 75 the lock was lost, 130 interrupted.";

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    Text,
    /// One JSON value per line.
    Json,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Show all nodes and shards.
    Status,
    /// Check that all nodes of --server serve clients. Exits with 0 if so, otherwise with 69. For
    /// health checks; needs no login.
    Ready,
    /// Check that each node of --server can stop without interrupting service. Exits with 0 if so,
    /// otherwise with 69. For rolling restarts.
    CanStop,
    /// List the nodes of the cluster.
    Members,
    /// Show queues, locks, or memory and disk usage. For single jobs, see `quorate job`.
    Show {
        /// The subcommand.
        #[command(subcommand)]
        what: ShowVerb,
    },
    /// Find, show, signal, retry or remove jobs, or send them messages.
    Job {
        /// The subcommand.
        #[command(subcommand)]
        what: JobVerb,
    },
    /// Pause or resume a topic, list its tenants, or forget its old job names.
    Queue {
        /// The subcommand.
        #[command(subcommand)]
        what: QueueVerb,
    },
    /// Add, drain or remove nodes, or choose the leaders.
    Member {
        /// The subcommand.
        #[command(subcommand)]
        what: MemberVerb,
    },
    /// Save the cluster to a file, or restore a new cluster from one. Without a subcommand, a node
    /// writes snapshots of its shards.
    Snapshot {
        /// The subcommand.
        #[command(subcommand)]
        what: Option<Snapshot>,
    },
    /// Copy strings and hashes from a running Redis or Valkey, with their TTLs and databases.
    Import(ImportArgs),
    /// Add, list or remove users.
    User {
        /// The subcommand.
        #[command(subcommand)]
        what: UserVerb,
    },
    /// Generate a secret, or print its CA or root password.
    Secret {
        /// The subcommand.
        #[command(subcommand)]
        what: SecretVerb,
    },
    /// Run a program while holding a lock: quorate lock NAME -- PROGRAM ARGS…
    Lock(LockArgs),
    /// Run a program while leading an election: quorate elect NAME -- PROGRAM ARGS…
    Elect(ElectArgs),
    /// Print a key, or all keys with a prefix, and then one line for each change.
    Follow {
        /// The key, or the prefix.
        #[arg(value_parser = word())]
        name: Bytes,
        /// Follow all keys that begin with NAME.
        #[arg(long)]
        prefix: bool,
    },
    /// Print shell completions.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    #[command(external_subcommand)]
    Other(Vec<OsString>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ShowVerb {
    /// Show what is wrong in the cluster and its applications, the cause first, and what to do.
    Problems {
        /// Check only the topics and locks that match this pattern. Default: all that the user may
        /// read.
        #[arg(value_parser = word())]
        pattern: Option<Bytes>,
    },
    /// Show the topics with the most messages: their depth, age, rates and dead letters.
    Queues(Selection),
    /// Show the workers of the topics, with their slots and jobs. The oldest jobs come first.
    Workers(Selection),
    /// Show the holders of locks, and who waits for whom. Locks with waiters come first.
    Locks(Selection),
    /// Show each node's memory and disk usage, and the largest topics.
    Usage,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Show only the names that match this pattern, such as 'app:*'. Default: all that the user
    /// may read.
    #[arg(value_parser = word())]
    pub(crate) pattern: Option<Bytes>,
    /// Show at most this many topics, workers or locks.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) count: u16,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Save all shards to one file. The cluster continues to serve clients.
    Save {
        /// A new file, or a directory, in which the file is named after the cluster and the time.
        #[arg(value_parser = path(), required_unless_present = "stdout")]
        path: Option<PathBuf>,
        /// Write the backup to standard output instead, when it is complete. Until then, it needs
        /// space in TMPDIR.
        #[arg(long, conflicts_with_all = ["path", "keep"])]
        stdout: bool,
        /// PATH is a directory. After a success, keep this many backups of this cluster there, and
        /// delete its older ones.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
    },
    /// Create the data directory of one node of a new cluster from a backup (runs quorate-server
    /// restore).
    #[command(disable_help_flag = true)]
    Restore {
        /// FILE --config SETTINGS, or FILE --data-dir DIR --node-id N --initial-cluster SPEC; see
        /// --help.
        #[arg(value_name = "ARGS", trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
    #[command(external_subcommand)]
    Other(Vec<OsString>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ExtraKeysAction {
    /// Name them, and exit with 1.
    Fail,
    /// Do not look for them.
    Keep,
    /// Delete them.
    Delete,
}

#[derive(Debug, clap::Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct ImportArgs {
    /// redis://USER:PASSWORD@HOST:PORT, or rediss://… for TLS. With /N, only this database is
    /// copied. Other users of this machine can see an argument, so give the password in
    /// QUORATE_SOURCE_PASSWORD. Without TLS, it goes to another machine only with ?tls=off.
    pub(crate) source: UrlText,
    /// The parser would quote a second URL in its error.
    #[arg(hide = true)]
    pub(crate) surplus: Vec<UrlText>,
    /// Read and compare all keys, but write nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Overwrite the keys that differ from those of the source.
    #[arg(long)]
    pub(crate) replace: bool,
    /// What to do if the cluster has keys that the source lacks, among the databases and names that
    /// are copied.
    #[arg(long, value_name = "ACTION", default_value = "fail")]
    pub(crate) extra_keys: ExtraKeysAction,
    /// Succeed although the source is a Quorate cluster with jobs, which are not copied.
    #[arg(long)]
    pub(crate) leave_jobs: bool,
    /// Read a source that is at its maxmemory, although that makes it evict keys.
    #[arg(long)]
    pub(crate) full_source: bool,
    /// Copy only the keys that match this pattern, such as 'session:*'.
    #[arg(long = "match", value_name = "PATTERN", value_parser = word())]
    pub(crate) pattern: Option<Bytes>,
    /// Copy the one database that the source's URL names into this one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..16))]
    pub(crate) to_database: Option<u8>,
    /// Copy the keys of one primary of a Redis Cluster. Repeat the import for each primary.
    #[arg(long)]
    pub(crate) one_node: bool,
    /// Use TLS for the source, and trust the CAs in this file instead of those of the system.
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) source_ca_file: Option<PathBuf>,
    /// Use TLS for the source, and trust only the certificate in this file, whatever its names and
    /// dates. For a self-signed certificate.
    #[arg(long, value_name = "FILE", value_parser = path(), conflicts_with = "source_ca_file")]
    pub(crate) source_pinned_cert: Option<PathBuf>,
    /// Use TLS for the source, with this client certificate.
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "source_tls_key")]
    pub(crate) source_tls_cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "source_tls_cert")]
    pub(crate) source_tls_key: Option<PathBuf>,
    /// Give up if the source sends nothing for this time.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = |text: &str| milliseconds(text, 100))]
    pub(crate) source_timeout: u64,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UserVerb {
    /// Add a user, and print its random password and its URL.
    Add {
        /// The name of the user.
        name: String,
        #[command(flatten)]
        kind: UserKind,
    },
    /// List the users and their rules.
    List,
    /// Remove a user, and close its connections.
    Remove {
        /// The name of the user.
        name: String,
    },
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct UserKind {
    /// An application that may use the keys, locks, topics and channels with this prefix, such as
    /// `app:`. May be repeated.
    #[arg(long)]
    pub(crate) prefix: Vec<String>,
    /// A monitor that can read the cluster's state, but no values or messages.
    #[arg(long)]
    pub(crate) monitor: bool,
    /// An administrator with all permissions.
    #[arg(long)]
    pub(crate) admin: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SecretVerb {
    /// Print a new random secret: the line to add to a secret file for a rotation.
    New {
        /// The algorithm of its certificates: p384 or p256 [default: p384].
        #[arg(long, value_name = "NAME")]
        algorithm: Option<quorate_security::Algorithm>,
    },
    /// Print the CA file for clients. It is not confidential.
    Ca {
        /// The secret file.
        #[arg(value_parser = path())]
        file: PathBuf,
    },
    /// Print the password of the user root.
    Password {
        /// The secret file.
        #[arg(value_parser = path())]
        file: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberVerb {
    #[command(flatten)]
    Change(Change),
    /// Set the preferred leader node or zone.
    Lead(LeadArgs),
    /// Rebalance replicas and leaders, and keep them balanced.
    Spread(SpreadArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SpreadArgs {
    /// Only show the plan.
    #[arg(long, conflicts_with = "wait")]
    pub(crate) dry_run: bool,
    /// Wait until the replicas and leaders have moved, and show the progress.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("leader").required(true))]
pub(crate) struct LeadArgs {
    /// The id of the node. It gets a replica of each shard that it is to lead.
    #[arg(group = "leader", value_parser = input::number::<u64>)]
    pub(crate) id: Option<u64>,
    /// Let the nodes of this zone lead all shards.
    #[arg(long, group = "leader", value_name = "NAME", conflicts_with = "shard")]
    pub(crate) zone: Option<String>,
    /// Clear the preference.
    #[arg(long, group = "leader")]
    auto: bool,
    /// Only for this shard. Without it, all earlier preferences are replaced.
    #[arg(long, value_name = "N", value_parser = input::number::<u64>)]
    pub(crate) shard: Option<u64>,
    /// Wait until the leaders have moved, and show the progress.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Change {
    /// Add a node to the cluster. Start it with --join and an empty data directory.
    Add {
        /// The id of the node.
        id: String,
        /// The address where other nodes connect to this node.
        #[arg(value_name = "HOST:PEERPORT")]
        address: String,
        /// Wait until the node has its replicas, and show the progress.
        #[arg(long)]
        wait: bool,
    },
    /// Move all replicas away from a node, which remains a member.
    Drain(NodeArgs),
    /// Move all replicas away from a node, then remove it from the cluster.
    Remove(NodeArgs),
    /// Cancel the drain or removal of a node.
    Cancel(NodeArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// The id of the node.
    pub(crate) id: String,
    /// Wait until the replicas have moved, and show the progress.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LockArgs {
    /// The name of the lock.
    pub(crate) name: OsString,
    /// The lease, such as 30s. It is renewed while the program
    /// runs. With at least 8s, the lock survives the loss of a node.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| milliseconds(text, LEASE_MIN_MS))]
    pub(crate) ttl: Option<u64>,
    /// How long to wait for the lock, such as 5m. Default: no waiting.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| milliseconds(text, 0))]
    pub(crate) wait: Option<u64>,
    /// The name of the owner. Default: a unique name.
    #[arg(long, value_name = "ID")]
    pub(crate) owner: Option<OsString>,
    /// Arguments of the command LOCK, if no program is given.
    #[arg(value_name = "OPTION")]
    words: Vec<OsString>,
    /// The program and its arguments. QUORATE_TOKEN contains the fencing token.
    #[arg(last = true, value_name = "PROGRAM")]
    pub(crate) program: Vec<OsString>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ElectArgs {
    /// The name of the election. The candidates lead in the order of their arrival.
    pub(crate) name: OsString,
    /// What observers see of this candidate while it leads. Default: the name of this machine.
    #[arg(long, value_name = "TEXT")]
    pub(crate) address: Option<String>,
    /// The lease. If this machine fails, the next candidate leads after at most this time.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = |text: &str| milliseconds(text, LEASE_MIN_MS))]
    pub(crate) ttl: u64,
    /// The program and its arguments. QUORATE_TOKEN contains the fencing token.
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    pub(crate) program: Vec<OsString>,
}

/// A shorter lease could not be renewed in time.
const LEASE_MIN_MS: u64 = 100;

fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(input::path)
}

impl LockArgs {
    /// The lease in milliseconds.
    pub(crate) fn ttl(&self) -> u64 {
        self.ttl.unwrap_or(LOCK_TTL)
    }

    /// Returns the words of the command LOCK. It is sent to the cluster if the user has given no
    /// program to run.
    pub(crate) fn as_command(&self) -> Result<Vec<Bytes>, CliError> {
        if self.ttl.is_some() || self.wait.is_some() || self.owner.is_some() {
            let text = "give the program to run while the lock is held: quorate lock NAME [--ttl TIME] -- PROGRAM; the command \
                        LOCK takes its options without dashes";
            return Err(CliError::usage(text));
        }
        let words = [OsString::from("LOCK"), self.name.clone()].into_iter();
        Ok(bytes(words.chain(self.words.iter().cloned())))
    }

    /// Returns an error if the user has given a program to run and also arguments of the command
    /// LOCK.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        if self.words.is_empty() {
            return Ok(());
        }
        Err(CliError::usage(
            "before a program, use the options --owner, --ttl and --wait: quorate lock NAME --ttl TIME -- PROGRAM",
        ))
    }
}

/// Returns the words of the command SNAPSHOT, for the subcommands that a node executes, such as
/// LIST.
pub(crate) fn snapshot_command(what: Option<Snapshot>) -> Vec<Bytes> {
    let more = if let Some(Snapshot::Other(words)) = what { words } else { Vec::new() };
    bytes([OsString::from("SNAPSHOT")].into_iter().chain(more))
}

/// Converts arguments to words of a command. They may contain any bytes.
pub(crate) fn bytes(words: impl IntoIterator<Item = OsString>) -> Vec<Bytes> {
    words.into_iter().map(|word| Bytes::from(word.into_vec())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Args {
        Args::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn words(line: &str) -> Vec<Bytes> {
        match parsed(line).verb {
            Some(Verb::Other(words)) => bytes(words),
            Some(Verb::Lock(lock)) => lock.as_command().expect("the command LOCK"),
            Some(Verb::Snapshot { what }) => snapshot_command(what),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn other_commands_are_sent_unchanged() {
        assert_eq!(words("quorate SET k -v --x"), ["SET", "k", "-v", "--x"]);
        assert_eq!(words("quorate -- SET k v"), ["SET", "k", "v"]);
        assert_eq!(words("quorate -- status"), ["status"]);
        assert_eq!(words("quorate STATUS"), ["STATUS"]);
        assert_eq!(words("quorate help lock"), ["help", "lock"]);
        assert_eq!(words("quorate -s a:1,b:2 get k"), ["get", "k"]);
        assert_eq!(words("quorate lock a OWNER me TTL 5"), ["LOCK", "a", "OWNER", "me", "TTL", "5"]);
        assert_eq!(words("quorate snapshot"), ["SNAPSHOT"]);
        assert_eq!(words("quorate snapshot read 1 2 3"), ["SNAPSHOT", "read", "1", "2", "3"]);
        let Some(Verb::Snapshot { what: Some(Snapshot::Restore { words }) }) =
            parsed("quorate snapshot restore --data-dir d f --help").verb
        else {
            panic!("restore is a subcommand of quorate")
        };
        assert_eq!(words, ["--data-dir", "d", "f", "--help"]);
        assert_eq!(parsed("quorate -s a:1,b:2 get k").server, ["a:1", "b:2"]);
    }

    #[test]
    fn arguments_after_two_dashes_belong_to_the_program() {
        let Some(Verb::Lock(lock)) =
            parsed("quorate lock a --ttl 500ms --wait 7ms -- sh -c true --wait").verb
        else {
            panic!("lock is a subcommand of quorate")
        };
        assert_eq!((lock.ttl(), lock.wait, lock.program.len()), (500, Some(7), 4));
        assert!(lock.check().is_ok());
        let Some(Verb::Lock(lock)) = parsed("quorate lock a OWNER me -- true").verb else {
            panic!("lock is a subcommand of quorate")
        };
        assert!(lock.check().is_err());
        let Some(Verb::Lock(lock)) = parsed("quorate lock a --ttl 500ms").verb else {
            panic!("lock is a subcommand of quorate")
        };
        assert!(lock.as_command().is_err());
        assert!(matches!(parsed("quorate status -o json").verb, Some(Verb::Status)));
    }
}
