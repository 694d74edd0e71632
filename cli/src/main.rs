//! `quorate`: the command line for a Quorate cluster.
//!
//! `lock` runs a program while it holds a lock, `member` changes the membership, `status` shows
//! nodes and shards, `show` lists queues and locks, `job` and `queue` steer jobs, `snapshot` makes
//! backups, `import` copies keys from Redis, and `user` and `secret` manage the access.
//! `follow` prints the changes of keys, and `raw_command` sends any other command. `prompt` and
//! `piped_input` read lines for a `session`. `output` prints results, `error` defines errors and
//! exit codes.
//!
//! Invariant: standard output contains only results. Errors and notes go to standard error. An
//! error says what to do, and the exit code shows its kind (docs/reference/command-line.md).

mod arguments;
mod cells;
mod completions;
mod confirmation;
mod connection;
mod contacts;
mod ctrl_c;
mod error;
mod exposure;
mod fields;
mod follow;
mod hints;
mod identity;
mod import;
mod job;
mod job_arguments;
mod lag;
mod lead;
mod learner;
mod lock;
mod member;
mod misplaced_flags;
mod node_notes;
mod node_report;
mod obstacles;
mod output;
mod pages;
mod piped_input;
mod placement;
mod presence;
mod progress;
mod prompt;
mod queue;
mod raw_command;
mod room;
mod secret;
mod session;
mod shell_words;
mod show;
mod slow_moves;
mod snapshot;
mod spread;
mod status;
mod survey;
mod tenants;
mod timed_reader;
mod transaction;
mod typed_time;
mod unknown_verbs;
mod unmet;
mod user;
mod waiting;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use arguments::{Args, MemberVerb, Snapshot, Verb};
use connection::Cluster;
use error::CliError;
use hints::Hints;
use output::Screen;

fn main() -> ExitCode {
    if let Some(code) = lock::run_if_guard() {
        return code;
    }
    let args = Args::read();
    let screen = Screen::new(args.output);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).on_thread_start(lock::leave_signals_to_main_thread);
    let runtime = match runtime.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return screen.print_error(&CliError::no_thread(&error)),
    };
    for warning in quorate_security::input::misspelt_variables() {
        screen.note(&warning);
    }
    let hints = Hints { screen: &screen, program: args.program() };
    let cluster = args.target().map(Cluster::new);
    let result = match args.verb {
        None if std::io::stdin().is_terminal() => {
            cluster.and_then(|cluster| prompt::run(&runtime, cluster, &screen))
        }
        None => cluster.and_then(|cluster| piped_input::run(&runtime, cluster, &screen)),
        Some(verb) => runtime.block_on(async {
            match cluster {
                Ok(mut cluster) => {
                    let result = run_command(verb, Ok(&mut cluster), &screen, &hints).await;
                    cluster.close().await;
                    result
                }
                Err(error) => run_command(verb, Err(error), &screen, &hints).await,
            }
        }),
    };
    let result = result.and_then(|code| screen.check_written().map(|()| code));
    let code = result.unwrap_or_else(|error| screen.print_error(&error));
    // The program ends now, so it does not wait for background tasks.
    runtime.shutdown_background();
    code
}

/// Commands that ask no node also work if `cluster` is an error, for example about QUORATE_URL.
async fn run_command(
    verb: Verb,
    cluster: Result<&mut Cluster, CliError>,
    screen: &Screen,
    hints: &Hints<'_>,
) -> Result<ExitCode, CliError> {
    match verb {
        Verb::Status => status::status(cluster?, hints).await,
        Verb::Ready => cluster?.check_ready().await.map(|()| ExitCode::SUCCESS),
        Verb::CanStop => cluster?.check_can_stop().await.map(|()| ExitCode::SUCCESS),
        Verb::Members => status::members(cluster?, screen).await,
        Verb::Show { what } => show::run(cluster?, screen, hints, what).await,
        Verb::Job { what } => job::run(cluster?, screen, hints, what).await,
        Verb::Queue { what } => queue::run(cluster?, screen, hints, what).await,
        Verb::Completions { shell } => {
            screen.line(completions::script(shell).trim_end());
            Ok(ExitCode::SUCCESS)
        }
        Verb::Member { what: MemberVerb::Lead(args) } => lead::run(cluster?, screen, &args).await,
        Verb::Member { what: MemberVerb::Spread(args) } => spread::run(cluster?, screen, &args).await,
        Verb::Member { what: MemberVerb::Change(change) } => member::run(cluster?, screen, &change).await,
        Verb::Import(args) => import::run(cluster?, screen, &args).await,
        Verb::User { what } => user::run(cluster?, screen, &what).await,
        Verb::Secret { what } => secret::run(screen, &what),
        Verb::Snapshot { what: Some(Snapshot::Save { path, keep, .. }) } => {
            if path.is_none() {
                screen.make_private();
            }
            snapshot::save(cluster?, screen, path.as_deref(), keep).await
        }
        Verb::Snapshot { what: Some(Snapshot::Restore { words }) } => Err(snapshot::restore(&words)),
        Verb::Snapshot { what } => {
            if let Some(Snapshot::Other(words)) = &what {
                misplaced_flags::check(words, &std::env::args_os().collect::<Vec<_>>())?;
            }
            raw_command::once(cluster?, screen, arguments::snapshot_command(what)).await
        }
        Verb::Lock(lock) if lock.program.is_empty() => {
            raw_command::once(cluster?, screen, lock.as_command()?).await
        }
        Verb::Lock(lock) => lock::run(cluster?, screen, &lock).await,
        Verb::Elect(args) => lock::elect(cluster?, screen, &args).await,
        Verb::Follow { name, prefix } => follow::run(cluster?, screen, name, prefix).await,
        Verb::Other(words) => {
            misplaced_flags::check(&words, &std::env::args_os().collect::<Vec<_>>())?;
            let advice = unknown_verbs::advice(&words);
            if words.get(1).is_some_and(|word| word.eq_ignore_ascii_case("GENPASS")) {
                screen.make_private();
            }
            raw_command::once(cluster?, screen, arguments::bytes(words)).await.map_err(|error| match advice {
                Some(advice) => CliError { text: format!("{}; {advice}", error.text), ..error },
                None => error,
            })
        }
    }
}
