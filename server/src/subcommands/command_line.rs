//! The command line of `quorate-server`: the flags of a node, or a subcommand.

use std::ffi::OsString;
use std::sync::LazyLock;

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_security::input;

use super::Subcommand;
use crate::config::values::{usage_error, without_blank_variables};
use crate::config::{self, Config, NodeFlags, SettingsError};
use crate::os::output::STDERR;

/// The text of `--version`, after the name of the program.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (feature level {})", env!("CARGO_PKG_VERSION"), FeatureLevel::NEWEST));

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(name = "quorate-server", version = VERSION.as_str(), about = "Replicated locks, queues and keys for applications")]
#[command(args_conflicts_with_subcommands = true)]
pub struct CommandLine {
    #[command(subcommand)]
    command: Option<Verb>,
    #[command(flatten)]
    node: NodeFlags,
    #[arg(skip)]
    matches: ArgMatches,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    #[command(flatten)]
    Run(Subcommand),
    /// Print shell completions.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// What the process must do.
#[derive(Debug)]
pub enum Plan {
    /// Run a node.
    Node(Box<Config>),
    /// Run a subcommand.
    Subcommand(Subcommand),
    /// Print this to standard output.
    Print(Vec<u8>),
}

impl CommandLine {
    /// Parses the arguments of the process.
    ///
    /// # Errors
    /// If the arguments are wrong; `one_line` shortens the text. `--help` and `--version` also
    /// return an error, whose text the caller must print.
    pub fn read() -> Result<Self, clap::Error> {
        Self::read_from(std::env::args_os())
    }

    fn read_from(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Self, clap::Error> {
        let matches = without_blank_variables(Self::command()).try_get_matches_from(args)?;
        let line = Self::from_arg_matches(&matches)?;
        Ok(Self { matches, ..line })
    }

    /// Reads the settings file, if `--config` is given, and checks all settings.
    ///
    /// # Errors
    /// If a setting is wrong, or cannot be read or looked up now.
    pub fn plan(self) -> Result<Plan, SettingsError> {
        let plan = match self.command {
            Some(Verb::Run(subcommand)) => {
                subcommand.check_flags().map(|()| Plan::Subcommand(subcommand)).map_err(SettingsError::Wrong)
            }
            Some(Verb::Completions { shell }) => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Self::command(), "quorate-server", &mut script);
                Ok(Plan::Print(script))
            }
            None => config::read(&self.node, &self.matches).map(|config| Plan::Node(Box::new(config))),
        };
        let warnings = match &plan {
            Ok(Plan::Node(config)) if config.print_config || config.create_cluster => config.warnings.clone(),
            // A node writes them to its log.
            Ok(Plan::Node(_)) => Vec::new(),
            Ok(Plan::Subcommand(subcommand)) => {
                input::misspelt_variables().into_iter().chain(subcommand.ignored_variables()).collect()
            }
            Ok(Plan::Print(_)) | Err(_) => input::misspelt_variables(),
        };
        for warning in warnings {
            STDERR.print(format!("quorate-server: warning: {warning}\n").as_bytes());
        }
        plan
    }
}

/// Shortens a usage error to one line: the error and a reference to `--help`, without the usage
/// text.
#[must_use]
pub fn one_line(error: &clap::Error) -> String {
    format!("{}; see quorate-server --help", usage_error(error))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::id::NodeId;

    use super::*;
    use crate::config::Origin;

    fn plan(args: &[&str]) -> Result<Config, String> {
        let line = CommandLine::read_from([&["quorate-server"], args].concat()).map_err(|e| one_line(&e))?;
        match line.plan().map_err(SettingsError::into_text)? {
            Plan::Node(config) => Ok(*config),
            Plan::Subcommand(_) | Plan::Print(_) => Err("a subcommand".into()),
        }
    }

    #[test]
    fn the_default_is_a_single_node_on_loopback() {
        let config = plan(&[]).unwrap();
        assert_eq!(config.listen.to_string(), "127.0.0.1:7411");
        assert_eq!(config.origin, Origin::Founded(vec![(NodeId(1), "127.0.0.1:7412".to_owned())]));
        assert_eq!(config.peer_advertise, "127.0.0.1:7412");
    }

    #[test]
    fn no_variable_of_a_flag_is_reported_as_unknown() {
        let command = CommandLine::command();
        let flags = command.get_subcommands().chain([&command]).flat_map(clap::Command::get_arguments);
        for name in flags.filter_map(|flag| flag.get_env()?.to_str()?.strip_prefix("QUORATE_")) {
            assert!(input::VARIABLES.contains(&name), "add {name} to quorate_security::input::VARIABLES");
        }
    }

    #[test]
    fn every_listener_has_its_own_address() {
        let why = plan(&["--listen", "127.0.0.1:7413"]).expect_err("the admin port uses this address");
        assert_eq!(
            why,
            "--listen 127.0.0.1:7413 and --admin-listen 127.0.0.1:7413 are the same port; use different ports"
        );
        assert!(plan(&["--listen", "0.0.0.0:7412"]).is_err(), "0.0.0.0 includes 127.0.0.1");
        assert!(plan(&["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]).is_ok());
    }

    #[test]
    fn sizes_are_bytes_or_have_a_suffix() {
        for (text, bytes) in [("0", 0), ("1000", 1000), ("64k", 64 << 10), ("3M", 3 << 20), ("2g", 2 << 30)] {
            assert_eq!(plan(&["--cache-max-memory", text]).unwrap().cache_memory, bytes);
        }
        for wrong in ["", "m", "1x", "1kk", "-1", "99999999999999g"] {
            let args = format!("--cache-max-memory={wrong}");
            assert!(plan(&[&args]).is_err_and(|why| why.contains("is not a size")), "{wrong}");
        }
    }

    #[test]
    fn at_least_one_thread_serves_clients() {
        assert!(plan(&[]).unwrap().client_threads >= 1);
        assert_eq!(plan(&["--client-threads", "3"]).unwrap().client_threads, 3);
        for wrong in ["0", "1000", "-1", "many"] {
            assert!(plan(&[&format!("--client-threads={wrong}")]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_joining_node_announces_its_peer_address() {
        let args = ["--node-id", "4", "--join", "a:1, b:2", "--peer-listen", "127.0.0.1:7442"];
        let config = plan(&args).unwrap();
        assert_eq!(config.origin, Origin::Joined(vec!["a:1".to_owned(), "b:2".to_owned()]));
        assert_eq!(config.peer_advertise, "127.0.0.1:7442");
        let config = plan(&[&args[..], &["--peer-advertise", "d.example:7412"]].concat()).unwrap();
        assert_eq!(config.peer_advertise, "d.example:7412");
    }

    #[test]
    fn flags_override_the_file() {
        let path = std::env::temp_dir().join(format!("quorate-config-{}.toml", std::process::id()));
        std::fs::write(&path, "node-id = 2\nlog-level = \"debug\"\ninitial-cluster = \"2=b:1,1=a:1\"\n")
            .unwrap();
        let file = path.display().to_string();
        let config = plan(&["--config", &file, "--log-level", "warn"]).unwrap();
        assert_eq!((config.node, config.log_level.as_str()), (NodeId(2), "warn"));
        let Origin::Founded(founders) = config.origin else { panic!("the node founds a cluster") };
        assert_eq!(founders[0], (NodeId(1), "a:1".to_owned()), "the order of the nodes does not matter");
        assert_eq!(config.peer_advertise, "b:1");
        std::fs::write(&path, "port = 2\n").unwrap();
        let text = plan(&["--config", &file]).unwrap_err();
        assert!(text.contains("line 1: unknown field `port`") && !text.contains('\n'), "{text}");
        std::fs::write(&path, "node-id = 1\nlisten = \"here\n").unwrap();
        let text = plan(&["--config", &file]).unwrap_err();
        assert!(text.contains("line 2: ") && !text.contains('\n'), "{text}");
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn errors_are_one_line_that_names_the_setting() {
        for (args, expected) in [
            (&["--initial-cluster", "1"][..], "'1' is not ID=HOST:PEERPORT"),
            (&["--initial-cluster", "1=a:1,1=b:1"], "names node 1 twice"),
            (&["--initial-cluster", "1=a:1,2=b:1,3=a:1"], "nodes 1 and 3 the address a:1"),
            (&["--initial-cluster", "1=a:1,0=b:1"], "node 0 is not allowed"),
            (&["--initial-cluster", "1=a:1,4294967296=b:1"], "node 4294967296 is not allowed"),
            (&["--node-id", "4294967296", "--join", "a:1"], "numbered from 1 to 4294967295"),
            (&["--initial-cluster", "2=a:1"], "does not name node 1"),
            (&["--node-id", "0"], "nodes are numbered from 1"),
            (&["--join", "a:1"], "--join needs --node-id"),
            (&["--node-id", "4", "--join", "a:1,b:"], "--join: 'b:' has a port that is not a number"),
            (&["--node-id", "4", "--join", "a:1", "--initial-cluster", "4=a:1"], "give one of them"),
            (&["--node-id", "4", "--join", "a:1", "--peer-listen", "0.0.0.0:7412"], "--peer-advertise"),
            (&["--shards", "0"], "--shards 0 is not between 1 and 64"),
            (&["--node-id", "4", "--join", "a:1", "--shards", "2"], "leave it out with --join"),
            (&["--peer-advertise", ":1"], "--peer-advertise: ':1' has no host"),
            (&["--client-max-memory", "63m"], "one client may need; use 64m or more"),
            (&["--log-level", "loud"], "--log-level loud is unknown"),
            (&["--port", "1"], "unexpected argument '--port' found"),
            (&["restore", "file", "--port"], "unexpected argument '--port' found; see"),
            (&["--log-format", "xml"], "[possible values: text, json]; see quorate-server --help"),
            (&["--listen"], "a value is required for '--listen <ADDR>'"),
            (&["--node-id", "1", "dev"], "cannot be used with"),
        ] {
            let text = plan(args).unwrap_err();
            assert!(text.contains(expected) && !text.contains('\n'), "{text}");
        }
    }
}
