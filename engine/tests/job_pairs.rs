//! Compares a transaction of any two commands on one job with the same commands one after the
//! other: in each state of the job, and for users with and without the rights to its dead letters.
//!
//! The transaction must be aborted, without any effect, exactly if one of the commands fails or is
//! stale. Otherwise it must have their replies, and leave the same state.

use bytes::Bytes;
use quorate_engine::deliberate_bugs::Bug;
use quorate_protocol::acl::User;
use quorate_protocol::command::{Command, Family, TABLE, find_request, parse};
use quorate_protocol::limits::{ENTRIES_BYTES_MAX, ENTRY_VALUE_MAX};
use quorate_protocol::op::{Commands, Multi, Op};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::rights::Rights;

use crate::simulated_cluster::op;
use crate::single_shard::{SingleShard, field, number};

/// Each command on queues that a transaction may contain, with each option. FIRST and PRESENT are
/// IDs of the job in `t`, and OTHER is the running job in `p` that may be its parent.
const COMMANDS: &[&str] = &[
    "ACK t PRESENT@1 RESULT r HISTORY",
    "ACK t PRESENT@1 RESULT r HISTORY ATLEAST 1000",
    "ACK t FIRST@1 GROUP g",
    "ACK t.dlq PRESENT@1",
    "NACK t PRESENT@1 BACKOFF REASON why FULL",
    "NACK t PRESENT@1 DELAY 0 KEEP",
    "NACK t PRESENT@1 DEAD",
    "NACK t FIRST@1 GROUP g DEAD",
    "EXTEND t PRESENT@1 GROUP default LEASE 5000 ALONE",
    "EXTEND t PRESENT@1 LEASE 5000 SHARED",
    "QSTEP t PRESENT@1 s v",
    "QSIGNAL t FIRST s v",
    "QSIGNAL t.dlq FIRST s v",
    "QSIGNAL t FIRST s v INBOX",
    "QREMOVE t FIRST FORGET",
    "QREMOVE t.dlq PRESENT",
    "QRETRY t FIRST CHILDREN",
    "QRETRY t FIRST GROUP default",
    "QRETRY t.dlq PRESENT",
    "FETCH t COUNT 2 LEASE 5000 DETACHED FULL ISOLATE",
    "FETCH t GROUP g WORKER w",
    "PUB t again ID i UNIQUE u KEY k PRIORITY 5 DELAY 5 TTL 5000 HEADER h v FULL",
    "PUB t other ID i TENANT a",
    "PUB t other UNIQUE u TENANT a",
    "PUB t fenced AT 5 FENCE l 1 NAME i",
    "QSTEP p OTHER@1 s v",
    "QREMOVE p OTHER CHILDREN",
    "QREMOVE p OTHER DEADCHILDREN",
];
/// With these options, a command cannot be part of a transaction.
const OUTSIDE: [&str; 2] = ["BLOCK", "PARENT"];

const PLAIN: &str = "PUB t job ID i UNIQUE u TTL 500";
const CHILD: &str = "PUB t job PARENT p OTHER@1 c";
/// How the job is published, and the commands that bring it into a state. A number is a pause.
const STATES: &[(&str, &str)] = &[
    (PLAIN, "0"),
    (PLAIN, "FETCH t; FETCH t GROUP g"),
    (CHILD, "FETCH t; FETCH t GROUP g"),
    (PLAIN, "FETCH t LEASE 10; 20"),
    (CHILD, "FETCH t; NACK t FIRST@1 DELAY 100"),
    (PLAIN, "QSET t MAXDELIVER 1; FETCH t"),
    (PLAIN, "FETCH t; QWAIT t FIRST@1 SIGNAL s"),
    (PLAIN, "FETCH t; QWAIT t FIRST@1 INBOX r CLOSE"),
    (PLAIN, "FETCH t; 600"),
    (PLAIN, "QSET t ONEXPIRY DEAD; FETCH t; FETCH t GROUP g; 600"),
    (PLAIN, "FETCH t; FETCH t GROUP g; NACK t FIRST@1 GROUP g DEAD"),
    (
        CHILD,
        "FETCH t GROUP g; ACK t FIRST GROUP g; FETCH t; QWAIT t FIRST@1 SIGNAL s TIMEOUT 0; NACK t FIRST DEAD",
    ),
    (PLAIN, "FETCH t GROUP g; ACK t FIRST GROUP g; FETCH t; NACK t FIRST DEAD; FETCH t.dlq"),
    (CHILD, "FETCH t; NACK t FIRST DEAD; QRETRY t FIRST; FETCH t"),
    (PLAIN, "QREMOVE t FIRST"),
];
/// The documented refusals of two commands that would succeed one after the other.
const NAMED_TWICE: [&str; 2] = ["two commands of the transaction settle", "cannot also ACK, NACK or EXTEND"];

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

struct Job {
    shard: SingleShard,
    /// The values of FIRST, PRESENT and OTHER.
    ids: [u64; 3],
}

impl Job {
    fn new((publish, steps): (&str, &str), bug: Option<Bug>) -> Self {
        let mut shard = SingleShard::new(bug);
        // An idle topic would be removed after a command, but only at the end of a transaction.
        for line in ["GROUPADD t g", "QSET t.dlq DEDUP 1", "QSET p DEDUP 1"] {
            shard.send(1, line);
        }
        assert_eq!(shard.send(1, "LOCK l"), Reply::Int(1));
        let other = number(&shard.send(1, "PUB p other"));
        shard.send(1, "FETCH p");
        let mut job = Self { shard, ids: [0, 0, other] };
        job.ids[0] = number(&job.send(publish));
        for step in steps.split("; ") {
            match step.parse() {
                Ok(ms) => job.shard.next_entry(ms),
                Err(_) => assert_eq!(job.send(step).failure(), None, "{step}"),
            }
        }
        job.ids[1] = number(field(&job.shard.read(&job.fill("QGET t FIRST")), "id")).max(job.ids[0]);
        job.shard.next_entry(0);
        job
    }

    fn fill(&self, line: &str) -> String {
        let [first, present, other] = self.ids.map(|id| id.to_string());
        line.replace("FIRST", &first).replace("PRESENT", &present).replace("OTHER", &other)
    }

    fn send(&mut self, line: &str) -> Reply {
        self.shard.send(1, &self.fill(line))
    }

    /// The command as the user's node sends it, or `None` if that node refuses it.
    fn command(&self, line: &str, rights: &Rights) -> Option<Op> {
        let words = words(&self.fill(line));
        let (spec, args) = find_request(&words).expect("the command exists");
        let mut command = parse(&words).expect("the example is valid");
        rights.permit(spec, args, &mut command).ok()?;
        if let Command::Op(op) = command { Some(op) } else { None }
    }
}

fn rights(patterns: &str) -> Rights {
    let Op::SetUser(set) = op(&format!("ACL SETUSER ann +@all {patterns}")) else { panic!("no user") };
    let mut user = User::new(set.name);
    set.rules.iter().try_for_each(|rule| user.apply(rule)).expect("the rules are valid");
    Rights::of(&user)
}

fn is_settlement(op: &Op) -> bool {
    matches!(op, Op::Ack(_) | Op::Nack(_) | Op::Extend(_))
}

fn has_failed(op: &Op, reply: &Reply) -> bool {
    match op {
        Op::Step(_) => *reply != Reply::Int(1),
        _ => reply.failure().is_some() || (is_settlement(op) && matches!(reply, Reply::Int(0) | Reply::Nil)),
    }
}

/// Returns true if the transaction has taken effect.
fn compare(new_job: impl Fn() -> Job, mut commands: Vec<Op>, is_strict: bool) -> Result<bool, String> {
    let (mut apart, mut together) = (new_job().shard, new_job().shard);
    commands.push(op("INCR n"));
    let mut order = Vec::from_iter((0..).zip(&commands));
    order.sort_by_key(|(_, op)| !is_settlement(op));
    let mut replies = vec![Reply::OK; commands.len() + usize::from(is_strict)];
    for (at, op) in order {
        replies[at as usize] = apart.apply(1, at, Work::Op(op.clone()));
        // Only a transaction keeps a message that no job takes.
        if matches!(op, Op::AddToInbox(_)) && replies[at as usize] == Reply::Nil {
            let alone = Multi { watched: Vec::new(), commands: Commands(vec![op.clone()]) };
            apart.apply(1, at, Work::Op(Op::Multi(alone.into())));
        }
    }
    // Neither a FETCH nor a QRETRY makes a refused command valid: a step needs a delivery from
    // before the transaction, and a user needs the rights to a dead letter that returns in it.
    let stays_refused = matches!(&commands[..], [Op::Fetch(_) | Op::RetryJobs(_), second, ..]
        if has_failed(second, &new_job().shard.apply(1, 0, Work::Op(second.clone()))));
    let must_abort = stays_refused || commands.iter().zip(&replies).any(|(op, reply)| has_failed(op, reply));

    commands.extend(is_strict.then_some(Op::Strict));
    let before = together.state.digest();
    let multi = Multi { watched: Vec::new(), commands: Commands(commands) };
    let reply = together.apply(1, 0, Work::Op(Op::Multi(multi.into())));
    let is_right = match reply.failure() {
        Some(failure) => {
            let is_named_twice = NAMED_TWICE.iter().any(|text| failure.text.contains(text));
            failure.code == Code::ExecAbort
                && (must_abort || is_named_twice)
                && together.state.digest() == before
        }
        None => {
            !must_abort
                && reply == Reply::Array(replies.clone())
                && together.state.digest() == apart.state.digest()
        }
    };
    if is_right { Ok(reply.failure().is_none()) } else { Err(format!("{reply:?}, but apart {replies:?}")) }
}

/// Returns the number of transactions that have taken effect.
fn check_pairs(state: (&str, &str), bug: Option<Bug>) -> Result<usize, String> {
    let (job, users) = (Job::new(state, bug), ["~*", "~t ~p ~l", "~t.dlq"].map(rights));
    let mut committed = 0;
    for (at, first) in COMMANDS.iter().enumerate() {
        for second in COMMANDS {
            let of_user = |rights| Some(vec![job.command(first, rights)?, job.command(second, rights)?]);
            let mut forms = Vec::from_iter(users.iter().filter_map(of_user));
            forms.dedup();
            for (form, commands) in forms.into_iter().enumerate() {
                let result = compare(|| Job::new(state, bug), commands, (at + form) % 2 == 0);
                let place = |why| format!("after {state:?}, form {form} of {first}; {second} gets {why}");
                committed += usize::from(result.map_err(place)?);
            }
        }
    }
    Ok(committed)
}

#[test]
fn each_pair_of_commands_on_a_job_acts_as_one_after_the_other() {
    for state in STATES {
        let committed = check_pairs(*state, None).unwrap_or_else(|why| panic!("{why}"));
        assert!(committed > 100, "{state:?}: {committed}");
    }
}

#[test]
fn blind_checks_are_found() {
    assert!(check_pairs(STATES[1], Some(Bug::ChecksIgnoreEarlierCommands)).is_err());
}

#[test]
fn each_command_and_option_for_transactions_has_an_example() {
    for spec in TABLE.iter().filter(|spec| spec.family == Family::Queues) {
        let required = spec.syntax.split(['[', '|']).next().unwrap().split_whitespace();
        let shortest = required.map(|word| match word {
            "id@attempt" => "1@1",
            word if word.contains(char::is_lowercase) => "1",
            keyword => keyword,
        });
        let parsed = parse(&words(&Vec::from_iter(shortest).join(" ")));
        if matches!(parsed, Ok(Command::Op(op)) if !op.may_be_queued()) {
            continue;
        }
        let own = COMMANDS.iter().filter(|line| line.split(' ').next() == Some(spec.name));
        let used = Vec::from_iter(own.flat_map(|line| line.split(' ')).chain(OUTSIDE));
        for word in spec.syntax.split([' ', '[', ']']).filter(|word| !word.is_empty()) {
            let is_keyword = word.bytes().all(|byte| byte.is_ascii_uppercase());
            assert!(!is_keyword || used.contains(&word), "{} has no example with {word}", spec.name);
        }
    }
}

/// In each case, the job has room for one more long value.
#[test]
fn the_room_of_a_job_follows_the_earlier_commands() {
    let long = "v".repeat(ENTRY_VALUE_MAX - 1000);
    for (full, lines, commits) in [
        ("p OTHER@1", "QSTEP p OTHER@1 a LONG; ACK t FIRST@1 RESULT short", true),
        ("p OTHER@1", "QSTEP p OTHER@1 a LONG; ACK t FIRST@1 RESULT LONG", false),
        ("t FIRST@1", "QSIGNAL t FIRST a LONG; QSIGNAL t FIRST b LONG", false),
        ("t FIRST@1", "QSIGNAL t FIRST a LONG; QSIGNAL t FIRST b LONG; ACK t FIRST@1", true),
        ("t FIRST@1", "QSIGNAL t FIRST a LONG; QREMOVE t FIRST; QSIGNAL t FIRST b LONG", true),
        ("t FIRST@1", "NACK t FIRST@1 DEAD; QSIGNAL t.dlq FIRST a LONG; QSIGNAL t.dlq FIRST b LONG", false),
        (
            "t FIRST@1",
            "NACK t FIRST@1 DEAD; QRETRY t FIRST; QSIGNAL t FIRST a LONG; QSIGNAL t FIRST s LONG",
            false,
        ),
    ] {
        let new_job = || {
            let mut job = Job::new((CHILD, "FETCH t"), None);
            for step in 1..ENTRIES_BYTES_MAX / ENTRY_VALUE_MAX {
                job.shard.send(1, &format!("QSTEP {} s{step} {long}", job.fill(full)));
            }
            job.send("QWAIT t FIRST@1 SIGNAL s TIMEOUT 0");
            job.shard.next_entry(0);
            job
        };
        let ids = Job::new((CHILD, "0"), None);
        let commands = lines.split("; ").map(|line| op(&ids.fill(line).replace("LONG", &long))).collect();
        assert_eq!(compare(new_job, commands, true), Ok(commits), "{lines}");
    }
}
