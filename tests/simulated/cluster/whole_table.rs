//! Rules that hold for each command of the table, with each of its options: on the database, on the
//! rights to dead letters, and on the order behind a waiting command.
//!
//! The examples come from the syntax in the table (`quorate_harness::command_forms`), and so do the
//! expected results. So a description that disagrees with its syntax fails here.

use bytes::Bytes;
use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_harness::command_forms::{Word, forms};
use quorate_protocol::command::{Command, Family, Spec, TABLE, parse};
use quorate_protocol::database::{Database, split};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::op::Op;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

struct Example {
    spec: &'static Spec,
    words: Vec<Word>,
}

fn examples() -> impl Iterator<Item = Example> {
    TABLE.iter().flat_map(|spec| forms(spec).into_iter().map(move |words| Example { spec, words }))
}

fn parsed(line: &str) -> Option<Command> {
    parse(&Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())))).ok()
}

fn op(line: &str) -> Option<Op> {
    if let Command::Op(op) = parsed(line)? { Some(op) } else { None }
}

impl Example {
    /// The request for the first delivery of the job `id`. With `names_attempt`, each ID has it.
    fn line_for(&self, topic: &str, id: &str, names_attempt: bool) -> String {
        let text = |(at, word): (usize, &Word)| match word {
            Word::Fixed(text) => text.clone(),
            Word::Name(kind) if kind == "topic" && !self.names_other_topic(at) => topic.to_owned(),
            Word::Name(kind) => format!("{kind}{at}"),
            Word::Id(needs_attempt) if *needs_attempt || names_attempt => format!("{id}@1"),
            Word::Id(_) => id.to_owned(),
        };
        Vec::from_iter(self.words.iter().enumerate().map(text)).join(" ")
    }

    fn names_other_topic(&self, at: usize) -> bool {
        self.words[at - 1] == Word::Fixed("DLQ".to_owned())
    }

    fn line(&self) -> String {
        self.line_for("t", "1", false)
    }

    fn key_count(&self) -> usize {
        self.words.iter().filter(|word| matches!(word, Word::Name(kind) if kind.ends_with("key"))).count()
    }

    fn names_job(&self) -> bool {
        self.spec.family == Family::Queues && self.words.iter().any(|word| matches!(word, Word::Id(_)))
    }
}

#[test]
fn each_command_and_option_of_a_shard_has_a_valid_example() {
    let valid =
        Vec::from_iter(examples().map(|example| example.line()).filter(|line| parsed(line).is_some()));
    let of_shards =
        |spec: &&Spec| matches!(spec.family, Family::Keys | Family::Hashes | Family::Locks | Family::Queues);
    for spec in TABLE.iter().filter(of_shards) {
        let own = valid.iter().filter(|line| line.split(' ').next() == Some(spec.name));
        let words = Vec::from_iter(own.flat_map(|line| line.split(' ')));
        for keyword in spec.syntax.split([' ', '[', ']']) {
            let is_keyword = !keyword.is_empty() && keyword.bytes().all(|byte| byte.is_ascii_uppercase());
            assert!(!is_keyword || words.contains(&keyword), "{} has no example with {keyword}", spec.name);
        }
    }
}

#[test]
fn exactly_the_commands_on_keys_need_a_database() {
    for example in examples() {
        let line = example.line();
        let Some(mut command) = parsed(&line) else { continue };
        let works_on_keys = example.key_count() > 0
            || matches!(example.spec.family, Family::Keys | Family::Hashes)
            || line.starts_with("EVAL");
        assert_eq!(command.qualify(None).is_err(), works_on_keys, "{line}");
    }
}

#[test]
fn each_key_of_a_command_lies_in_the_selected_database() {
    let selected = Database::new(3).unwrap();
    for example in examples() {
        let line = example.line();
        let Some(plain) = op(&line) else { continue };
        let mut qualified = plain.clone();
        qualified.qualify(selected).unwrap();
        let in_selected = qualified.keys().into_iter().filter(|key| split(key).0 == selected).count();
        // The destination of COPY with DB is in database 0.
        assert_eq!(in_selected, example.key_count() - usize::from(line.contains(" DB ")), "{line}");
        let uses_database =
            example.key_count() > 0 || (example.spec.family == Family::Keys && plain != Op::FlushAll);
        assert_eq!(qualified != plain, uses_database, "{line}");
    }
}

#[test]
fn a_result_is_not_read_after_a_refused_select() {
    let mut cluster = ThreadCluster::start_with(Setup::new(1, 1), |_| {});
    let client = cluster.connect(1);
    let replies = cluster.ask(client, "SET k v; SELECT 99; QGET t 1 WAIT 1 RESULT k; QGET t 1 WAIT 1");
    assert!(replies[2].starts_with("-ERR no database") && replies[3] == "nil", "{replies:?}");
}

#[test]
fn each_waiting_read_can_be_shortened_and_cancelled() {
    for mut read in examples()
        .filter_map(|example| op(&example.line().replace("WAIT 1", "WAIT 77")))
        .filter(Op::is_waiting_read)
    {
        // A GETPREFIX without a time must not get one.
        let expected_ms = read.wait_ms().min(1);
        read.set_wait_of_read(1);
        assert!(read.wait_ms() == expected_ms && read.is_cancellable(), "{read:?}");
    }
}

#[test]
fn only_the_commands_in_the_manual_pass_a_waiting_one() {
    let manual = include_str!("../../../docs/reference/order.md");
    let list =
        manual.split_once("These commands pass a waiting command").unwrap().1.split("\n\n").nth(1).unwrap();
    // Each item begins with its commands, which a comma or `with` ends.
    let items =
        list.lines().map(|item| item.split(" with ").next().unwrap().split(", which").next().unwrap());
    let documented = Vec::from_iter(items.flat_map(|item| item.split([' ', ','])));
    for example in examples() {
        for line in [false, true].map(|names_attempt| example.line_for("t", "1", names_attempt)) {
            let Some(op) = op(&line) else { continue };
            let names_what_is_held = match example.spec.family {
                Family::Locks => line.contains(" TOKEN ") || line.starts_with("KEEPALIVE"),
                _ => line.contains('@'),
            };
            let is_documented = documented.contains(&example.spec.name) && names_what_is_held;
            assert_eq!(op.passes_waiting(), is_documented, "{line}");
        }
    }
}

/// Runs two commands for one delivery, and returns whether each has failed or was stale.
fn run_pair(
    cluster: &mut ThreadCluster,
    client: Client,
    topic: &str,
    pair: [&Example; 2],
    first: &str,
) -> [bool; 2] {
    let id = cluster.ask(client, &format!("PUB {topic} job; FETCH {topic}")).remove(0);
    let [one, other] = pair.map(|example| example.line_for(topic, &id, true));
    let replies = cluster.ask(client, &format!("{first}; {one}; {other}"));
    [1, 2].map(|at| replies[at] == "0" || replies[at].starts_with('-'))
}

#[test]
fn a_waiting_command_makes_no_step_child_or_wait_stale() {
    let for_delivery =
        |example: &Example| example.names_job() && op(&example.line_for("t", "1", true)).is_some();
    let all = Vec::from_iter(examples().filter(for_delivery));
    let mut cluster = ThreadCluster::start_with(Setup::new(1, 1), |_| {});
    let client = cluster.connect(1);
    let mut count = 0;
    for one in all.iter().filter(|example| example.words.contains(&Word::Id(true))) {
        // EXTEND passes, and ends no delivery.
        for other in all.iter().filter(|example| example.spec.name != "EXTEND") {
            let [alone, behind] = ["PING", "FETCH idle BLOCK 30"].map(|first| {
                count += 1;
                run_pair(&mut cluster, client, &format!("t{count}"), [one, other], first)
            });
            assert_eq!(behind, alone, "{}; {}", one.line(), other.line());
        }
    }
    assert!(count > 100, "{count}");
}

/// Sends each command on jobs for a dead letter, as users who have only one of its two topics.
fn check_dead_letters(bug: Option<Bug>) -> Result<(), String> {
    let setup = Setup { has_secret: true, ..Setup::new(1, 1) };
    let mut cluster = ThreadCluster::start_with(setup, |config| config.bug = ActiveBug(bug));
    cluster.add_user("worker", "+@all ~own:* ~key* ~lock*");
    cluster.add_user("keeper", "+@all ~dead:* ~key* ~lock*");
    let [root, worker, keeper] = ["root", "worker", "keeper"].map(|user| cluster.log_in(1, user));
    for (number, example) in examples().filter(|example| example.spec.family == Family::Queues).enumerate() {
        let (topic, dlq) = (format!("own:{number}"), format!("dead:{number}"));
        let id = cluster
            .ask(root, &format!("QSET {topic} DLQ {dlq}; PUB {topic} secret; FETCH {topic}"))
            .remove(1);
        cluster.ask(root, &format!("QSTEP {topic} {id}@1 s secret; NACK {topic} {id}@1 DEAD"));
        let entries = |cluster: &mut ThreadCluster| {
            let reply = cluster.ask_last(root, &format!("QSTEPS {topic} {id}"));
            (reply != "nil").then(|| reply.matches("kind ").count())
        };

        // MAXBODY must leave the whole value.
        let line =
            example.line_for(&topic, &id, false).replace("MAXBODY 1", "MAXBODY 99").replace("ready", "dead");
        let reply = cluster.ask_last(worker, &line);
        let is_dead = cluster.ask_last(root, &format!("QGET {topic} {id}")).contains("state dead");
        if reply.contains("secret") || !is_dead || entries(&mut cluster) != Some(1) {
            return Err(format!("without the dead letters, {line} gets {reply}"));
        }

        if example.names_job() {
            let line = example.line_for(&dlq, &id, false);
            let reply = cluster.ask_last(keeper, &line);
            if entries(&mut cluster) > Some(1) {
                return Err(format!("without the job's topic, {line} gets {reply}"));
            }
        }
    }
    Ok(())
}

#[test]
fn no_command_reaches_a_dead_letter_without_the_rights_to_its_topics() {
    assert_eq!(check_dead_letters(None), Ok(()));
}

#[test]
fn unprotected_steps_are_found() {
    assert!(check_dead_letters(Some(Bug::DeadStepsUnprotected)).is_err_and(|why| why.contains("QSIGNAL")));
}

#[test]
fn a_limited_user_has_steps_and_signals_at_each_level() {
    for level in [FeatureLevel::FLOOR, FeatureLevel::NEWEST] {
        let setup = Setup { has_secret: true, ..Setup::new(3, 1) };
        let mut cluster = ThreadCluster::start_with(setup, |config| config.max_level = level);
        cluster.add_user("ann", "+@all ~t ~t.dlq");
        let ann = cluster.log_in(2, "ann");
        let id = cluster.ask(ann, "PUB t job; FETCH t").remove(0);
        let lines = format!("QSIGNAL t {id} a 1; NACK t {id}@1 DEAD; MULTI; QSIGNAL t.dlq {id} b 2; EXEC");
        assert_eq!(cluster.ask(ann, &lines), ["1", "1", "OK", "QUEUED", "1"], "level {level}");
        assert_eq!(cluster.ask_last(ann, &format!("QSTEPS t {id}")).matches("kind signal").count(), 2);
    }
}
