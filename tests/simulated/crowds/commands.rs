//! Aims each command of the table at a crowd. The forms come from its syntax, so a new command or
//! option is covered without a change.

use quorate_protocol::command::{Family, Spec, TABLE};

use crate::client::request_of;
use crate::crowd::Crowd;
use crate::engine_tests::syntax::{Syntax, is_keyword};
use crate::figures::{DELAY_MAX_US, Figures, Findings, Start, check};
use crate::forks::Fork;
use crate::world::World;

/// The connection answers these itself, or turns them into other commands.
const NOT_FOR_THE_ENGINE: [&str; 6] = ["EVAL", "EVALSHA", "EVALSHA_RO", "EVAL_RO", "READY", "SCRIPT"];
const FURTHER_FORMS: [&str; 8] = [
    "GROUPDEL crowd default",
    "REDRIVE crowd.dlq",
    "QSET crowd KEYLIMIT 100",
    "QSET crowd TENANT * RESET",
    "QSET crowd TENANT * MAXLEASED 1",
    "PEEK crowd CURSOR 0 KEY nothing",
    "LOCK crowd SHARED OWNER o500 WAIT 1",
    "LOCK crowd + PUB crowd m + FETCH crowd + SET crowd 1 + STRICT",
];

fn words(placeholder: &str) -> Vec<&str> {
    match placeholder {
        "..." => vec![""],
        _ if is_keyword(placeholder) || placeholder.contains('|') => placeholder.split('|').collect(),
        "key" | "name" | "topic" | "dlq" | "lock" | "owner" | "channel" => vec!["crowd"],
        "id" => vec!["crowd", "9"],
        "id@attempt" => vec!["9@1"],
        "g" => vec!["default"],
        // The second one lets a search examine all names.
        "pattern" => vec!["*", "*nothing"],
        "cursor" | "shard" => vec!["0"],
        "n" | "count" => vec!["1", "1000"],
        "period" => vec!["1s"],
        _ => vec!["1"],
    }
}

/// Returns the shortest form, and each form that differs from it in one place.
fn forms(syntax: &Syntax) -> Vec<String> {
    match syntax {
        Syntax::Word(word) => words(word).into_iter().map(String::from).collect(),
        Syntax::Optional(inner) => [String::new()].into_iter().chain(forms(inner)).collect(),
        Syntax::OneOf(alternatives) => alternatives.iter().flat_map(|parts| sequences(parts)).collect(),
    }
}

fn sequences(parts: &[Syntax]) -> Vec<String> {
    let choices = Vec::from_iter(parts.iter().map(forms));
    let shortest = Vec::from_iter(choices.iter().map(|forms| forms[0].as_str()));
    let mut all = vec![shortest.join(" ")];
    for (at, forms) in choices.iter().enumerate() {
        all.extend(
            forms[1..].iter().map(|form| [&shortest[..at], &[form], &shortest[at + 1..]].concat().join(" ")),
        );
    }
    all
}

fn lines_of(spec: &Spec) -> Vec<String> {
    let line =
        |form: &String| Vec::from_iter([spec.name].into_iter().chain(form.split_whitespace())).join(" ");
    forms(&Syntax::of(spec)).iter().map(line).filter(|line| request_of(line).is_some()).collect()
}

#[test]
fn every_command_for_the_engine_has_a_form() {
    let specs = TABLE.iter().filter(|spec| spec.family != Family::Connection && lines_of(spec).is_empty());
    assert_eq!(Vec::from_iter(specs.map(|spec| spec.name)), NOT_FOR_THE_ENGINE);
}

fn measure(world: &mut World, line: &str) -> Figures {
    let start = Start::of(world);
    let reply = world.ask(world.crowd_node, line);
    // Much work follows the reply.
    for _ in 0..25 {
        let before = world.left();
        world.run_for(20);
        if (0..2).all(|at| before[at] <= world.left()[at] + 3) {
            break;
        }
    }
    start.figures(world, reply.is_none().then(|| "the command gets no reply".into()))
}

/// Stops after the command that leaves the crowd too small or too old.
fn run_while_gathered(world: &mut World, lines: &[String], crowd: Crowd) -> Vec<Figures> {
    let (full, gathered_us) = (world.left(), world.nodes.now_us());
    let mut figures = Vec::new();
    for line in lines {
        figures.push(measure(world, line));
        let is_old = (world.nodes.now_us() - gathered_us) / 1000 > crowd.stable_ms;
        if is_old || (0..2).any(|at| world.left()[at] + 20 < full[at]) {
            break;
        }
    }
    figures
}

fn run(lines: &[String], crowd: Crowd, size: usize) -> Vec<Figures> {
    let (mut world, mut figures) = (World::new(crowd, size, 9_000_000, None), Vec::new());
    while let rest @ [_, ..] = &lines[figures.len()..] {
        figures.extend(Fork::start(|| run_while_gathered(&mut world, rest, crowd)).join());
    }
    figures
}

pub(crate) fn check_all(name: &str, crowd: Crowd, size: usize) -> Findings {
    let lines = Vec::from_iter(TABLE.iter().flat_map(lines_of).chain(FURTHER_FORMS.map(String::from)));
    let mut alone = run(&lines, Crowd { fills_memory: false, ..crowd }, 0);
    // One command takes so little time that a bystander may have no step in it.
    let delay = alone.iter().map(|it| it.delay.clone()).max().unwrap_or_default();
    assert!(delay.0 < DELAY_MAX_US, "{delay:?} even without a crowd");
    alone.iter_mut().for_each(|it| it.delay = delay.clone());
    let [small, large] = [size, 10 * size].map(|size| run(&lines, crowd, size));
    let findings = |(at, line)| check(&format!("{name}, {line}"), [&alone[at], &small[at], &large[at]]);
    lines.iter().enumerate().flat_map(findings).collect()
}
