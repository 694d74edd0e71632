//! Tests the commands by ID with random commands, and their limits.

use super::*;

/// `T` is one of two topics, `G` a group, and `I` the ID of a stored message.
const COMMANDS: &str = "PUB t m,PUB t m HEADER a b,PUB t m KEY k,PUB t m DELAY 90,PUB t m UNIQUE u,PUB t m TTL 70,\
    FETCH T GROUP G COUNT 3 LEASE 60 FULL,FETCH t GROUP G COUNT 3,FETCH t BLOCK 50,SUB t GROUP G PREFETCH 2 LEASE 80 FULL,\
    NACK T I@1 GROUP G DELAY 50 REASON x,NACK t I@1 GROUP G DEAD REASON y,NACK t I@1 DEAD,ACK T I GROUP G,\
    QREMOVE T I,QRETRY T I,QRETRY t I I,QPAUSE T GROUP G,QRESUME T,QRESUME t,GROUPADD T G FROM START,\
    PUB t m ID I UNIQUE u TTL 30,QREMOVE T I FORGET";
const RARE_COMMANDS: &str = "PURGE T,QDEL T,GROUPDEL T G,REDRIVE t.dlq,QPAUSE t,QSET t RATE 3 40,QSET t MAXLEASED 2,\
    QSET t RATE OFF MAXLEASED OFF,QSET t MAXDELIVER 1,QSET T ONEXPIRY DEAD,QSET t ONEXPIRY DEAD";

fn pick<T>(random: &mut Random, items: impl IntoIterator<Item = T>) -> T {
    let mut items = Vec::from_iter(items);
    items.swap_remove(usize::try_from(random.below(items.len() as u64)).unwrap())
}

/// Pages through a topic. Returns the number of jobs and of pages.
fn listed(q: &mut Script<Queues>, options: &str) -> (usize, usize) {
    let (mut cursor, mut jobs, mut pages) = ("0".to_string(), 0, 0);
    while pages == 0 || cursor != "0" {
        let page = q.send_unchecked(9, &format!("PEEK t CURSOR {cursor} {options}"));
        cursor = page.lines().next().unwrap().strip_prefix("1) ").expect(&page).into();
        jobs += page.matches("first_id: ").count();
        pages += 1;
    }
    (jobs, pages)
}

#[test]
fn after_random_commands_pages_match_the_counts_and_first_ids_reach_all_messages() {
    for seed in 0..20 {
        let (mut q, random, mut first_ids) = (queues(), &mut Random::new(seed), Vec::new());
        for step in 1..300 {
            let commands = if random.below(12) == 0 { RARE_COMMANDS } else { COMMANDS };
            let words = pick(random, commands.split(',')).split(' ').map(|word| match word {
                "T" => pick(random, ["t", "t", "t.dlq"]).into(),
                "G" => pick(random, ["default", "audit"]).into(),
                "I" | "I@1" => {
                    word.replace('I', &pick(random, [0].into_iter().chain(q.state.store().ids())).to_string())
                }
                _ => word.to_string(),
            });
            let line = Vec::from_iter(words).join(" ");
            let reply = q.send(random.below(3), &line);
            first_ids.extend(line.starts_with("PUB").then_some(reply));
            match random.below(20) {
                0 => q.event(|queues, _, _| files::move_to_files(queues, step)),
                1..4 => q.advance(random.below(50)),
                _ => {}
            }
        }
        let info = q.send(9, "QINFO t");
        for group in info.split("group: ").skip(1) {
            for (state, name) in [("ready", "ready"), ("delayed", "delayed"), ("leased", "unacknowledged")] {
                let (jobs, _) =
                    listed(&mut q, &format!("COUNT 2 STATE {state} GROUP {}", group.lines().next().unwrap()));
                assert!(group.contains(&format!("{name}: {jobs}\n")), "seed {seed}: {jobs} {state}: {group}");
            }
        }
        assert_eq!(listed(&mut q, "COUNT 2 STATE dead").0, q.state.stored("t.dlq"), "seed {seed}");
        q.send(9, &format!("QREMOVE t {}", first_ids.join(" ")));
        assert_eq!((q.state.store().len(), q.state.rows(TableId::Reasons)), (0, 0), "seed {seed}");
    }
}

#[test]
fn a_page_ends_after_bounded_work_even_if_it_is_empty() {
    let mut q = queues();
    for _ in 0..20_000 {
        q.send_unchecked(9, "PUB t m PRIORITY 1");
    }
    q.send_unchecked(9, "PUB t m DELAY 1000");
    assert_eq!(listed(&mut q, "STATE delayed"), (1, 2));
}

#[test]
fn the_first_page_fixes_the_end_of_a_listing() {
    let mut q = queues();
    for _ in 0..3 {
        q.send(9, "PUB t m");
    }
    assert!(q.send(9, "PEEK t CURSOR 0 COUNT 1").starts_with("1) 2-3\n"));
}

#[test]
fn a_flood_of_failures_cuts_reasons_but_not_those_of_dead_letters() {
    let mut q = queues();
    q.state.limits.reasons_bytes = 4000;
    for (option, characters) in [("DELAY 9", 4096 / 3), ("DELAY 9", 128 / 3), ("DEAD", 4096 / 3)] {
        let id = q.send(1, "PUB t m");
        q.send(1, "FETCH t");
        assert_eq!(q.send(1, &format!("NACK t {id} {option} REASON {}", "€".repeat(5000))), "1");
        assert!(
            q.send(1, &format!("QGET t {id}")).contains(&format!("reason: {}\n", "€".repeat(characters)))
        );
    }
}

#[test]
fn a_retry_of_too_many_large_dead_letters_changes_nothing() {
    let mut q = queues();
    let id = q.send_unchecked(1, &format!("PUB t {}", "x".repeat(1 << 20)));
    q.send_unchecked(1, "FETCH t");
    q.send(1, &format!("NACK t {id} DEAD"));
    assert!(
        q.send(1, &format!("QRETRY t{}", format!(" {id}").repeat(128)))
            .starts_with("-TOOBIG nothing was done")
    );
    assert_eq!(q.send(1, &format!("QRETRY t {id} {id}")), "1");
}
