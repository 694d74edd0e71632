//! Tests how the messages of deleted groups are removed in slices, while other commands are
//! applied.

use quorate_protocol::command::{Command, parse};

use super::*;
use crate::state::outcome::Outcome;

/// Applies a command in a log entry of its own. `Script::send` first removes everything that
/// earlier entries have left. This function removes at most `steps` messages.
fn send(q: &mut Script<Queues>, steps: usize, line: &str) -> Reply {
    q.next_entry();
    // At this level, GROUPDEL replies at once, and no deletion waits for another one.
    q.ctx.level = FeatureLevel::FIRST;
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for the shard") };
    let requester = Requester { conn: conn(1), request: 1, client: None };
    let mut out = Outcomes::new();
    let mut budget = WorkBudget::of_units(steps);
    q.state.continue_deletions(&q.ctx, &mut budget, &mut Outcomes::new());
    q.state.apply(&q.ctx, &requester, op, &mut out);
    let replies = out.into_iter().filter_map(|outcome| match outcome {
        Outcome::Reply { reply, .. } => Some(reply),
        _ => None,
    });
    replies.last().expect("the command has a reply")
}

/// Fetches and acknowledges messages of a group. Returns their number.
fn settle(q: &mut Script<Queues>, steps: usize, group: &str, count: usize) -> usize {
    let Reply::Array(messages) = send(q, steps, &format!("FETCH jobs GROUP {group} COUNT {count}")) else {
        return 0;
    };
    let ids = messages.iter().map(|message| match message {
        Reply::Array(fields) => match fields[0] {
            Reply::Int(id) => id.to_string(),
            _ => panic!("the first field is the ID"),
        },
        _ => panic!("a message has fields"),
    });
    let ids: Vec<String> = ids.collect();
    assert_eq!(
        send(q, steps, &format!("ACK jobs {} GROUP {group}", ids.join(" "))),
        Reply::int(ids.len() as u64)
    );
    ids.len()
}

#[test]
fn repeated_purges_leave_no_deleted_groups() {
    let mut q = queues();
    for _ in 0..1000 {
        send(&mut q, 0, "PUB jobs m");
    }
    assert_eq!(send(&mut q, 0, "PURGE jobs"), Reply::Int(1000));
    for _ in 0..10 {
        send(&mut q, 0, "PUB jobs m");
        assert_eq!(send(&mut q, 0, "PURGE jobs"), Reply::Int(1));
    }
    q.state.check();
    assert!(q.state.store().len() > 500, "most purged messages are still stored");
    assert_eq!(q.state.rows(TableId::Groups), 1);
}

#[test]
fn a_deleted_group_does_not_keep_settled_messages() {
    for option in ["", " KEY k"] {
        let mut q = queues();
        send(&mut q, 0, "QSET jobs MAXLEN 1000 KEYLIMIT 1000");
        for _ in 0..1000 {
            send(&mut q, 0, &format!("PUB jobs m{option}"));
        }
        for _ in 0..3 {
            send(&mut q, 0, "GROUPADD jobs g FROM START");
            assert_eq!(send(&mut q, 0, "GROUPDEL jobs g"), Reply::Int(1));
        }
        assert_eq!(settle(&mut q, 0, "default", 1000), 1000);
        q.state.check();
        assert_eq!(q.state.store().len(), 0);
        assert!(matches!(send(&mut q, 0, &format!("PUB jobs m{option}")), Reply::Int(_)), "there is room");
        assert_eq!(settle(&mut q, 0, "default", 1), 1);
        assert_eq!(q.state.store().len(), 0);
    }
}

#[test]
fn a_topic_has_room_when_the_only_group_with_messages_is_deleted() {
    let mut q = queues();
    send(&mut q, 0, "QSET jobs MAXLEN 200");
    send(&mut q, 0, "GROUPADD jobs slow");
    for _ in 0..200 {
        send(&mut q, 0, "PUB jobs m");
    }
    assert_eq!(settle(&mut q, 0, "default", 200), 200);
    assert!(matches!(send(&mut q, 0, "PUB jobs m"), Reply::Error(_)), "the group slow has all messages");
    send(&mut q, 0, "GROUPDEL jobs slow");
    for _ in 0..200 {
        assert!(matches!(send(&mut q, 0, "PUB jobs m"), Reply::Int(_)));
    }
    q.state.check();
}

#[test]
fn groups_that_are_deleted_during_a_sweep_need_only_one_more() {
    let mut q = queues();
    for _ in 0..1000 {
        send(&mut q, 0, "PUB jobs m");
    }
    // The group `default` has a lease of every message, so each sweep examines all of them.
    send(&mut q, 0, "FETCH jobs COUNT 1000");
    for _ in 0..20 {
        send(&mut q, 0, "GROUPADD jobs g FROM START");
        send(&mut q, 0, "GROUPDEL jobs g");
    }
    q.state.continue_deletions(&q.ctx, &mut WorkBudget::of_units(2000), &mut Outcomes::new());
    assert_eq!(q.state.view().next_deadline(CLOCK).filter(|time| *time == 0), None, "nothing is left to do");
    q.state.check();
    assert_eq!(q.state.store().len(), 1000);
}

#[test]
fn random_deletions_leave_only_messages_that_a_group_needs() {
    let mut sizes = BTreeSet::new();
    for seed in 0..24 {
        let mut random = Random::new(seed);
        let mut q = queues();
        let mut file = 0;
        for _ in 0..300 {
            let group = ["default", "g", "h"][usize::try_from(random.below(3)).expect("a small number")];
            let steps = usize::try_from(random.below(4)).expect("a small number");
            let line = match random.below(16) {
                0..=5 => {
                    let options = ["", "", "", " KEY k", " DELAY 40", " PRIORITY 9", " UNIQUE u", " TTL 50"];
                    let option = options[usize::try_from(random.below(8)).expect("a small number")];
                    for _ in 0..random.below(40) {
                        send(&mut q, steps, &format!("PUB jobs m{option}"));
                    }
                    continue;
                }
                6 => format!("GROUPADD jobs {group} FROM START"),
                7 => format!("GROUPADD jobs {group}"),
                8 => format!("GROUPDEL jobs {group}"),
                9 => "PURGE jobs".to_string(),
                10 => format!("FETCH jobs GROUP {group} COUNT 20 LEASE 60"),
                11 => format!("SUB jobs GROUP {group} PREFETCH 3 LEASE 60"),
                12 => {
                    q.event(|queues, ctx, out| queues.close(ctx, conn(1), EndedBy::Client, out));
                    continue;
                }
                13 => {
                    let mut later = Ctx { time: q.ctx.time + random.below(50), ..q.ctx };
                    later.at.offset += 1;
                    q.ctx = later;
                    q.state.expire(
                        &later,
                        CLOCK,
                        |_| true,
                        &mut WorkBudget::of_units(steps),
                        &mut Outcomes::new(),
                    );
                    continue;
                }
                14 => {
                    file += 1;
                    files::move_to_files(&mut q.state, file);
                    // `send` removes messages without delivering, so groups may still be woken.
                    q.state.check_indexes();
                    q.state.reloaded().check();
                    continue;
                }
                _ => {
                    settle(&mut q, steps, group, 20);
                    continue;
                }
            };
            send(&mut q, steps, &line);
            q.state.check();
        }
        q.advance(1);
        sizes.insert(q.state.store().len());
    }
    assert!(sizes.len() > 10, "the runs differ");
}
