//! Tests what needs many tenants or random commands. `replies/tenants.txt` of the suites has the
//! rules.

use super::*;

#[test]
fn new_defaults_reach_many_tenants_in_steps_and_reply_last() {
    let mut q = queues();
    for n in 0..1000 {
        (0..2).for_each(|_| _ = q.send_unchecked(9, &format!("PUB jobs m TENANT t{n}")));
    }
    assert_eq!(q.send(9, "QSET jobs TENANT * MAXLEASED 1"), "", "the reply comes later");
    (0..2).for_each(|_| q.advance(1));
    assert_eq!(q.take_output(), ["9: +OK"]);
    assert_eq!(q.send(1, "FETCH jobs COUNT 1024").lines().count(), 1000);
}

#[test]
fn qdel_ends_all_limits_at_once_and_frees_their_rows_later() {
    let mut q = queues();
    (0..1000).for_each(|n| _ = q.send_unchecked(9, &format!("QPAUSE jobs TENANT t{n}")));
    q.event(|queues, ctx, out| {
        let requester = Requester { conn: conn(9), request: 0, client: None };
        queues.delete_topic(ctx, &requester, &"jobs".into(), out);
        assert_eq!(queues.rows(TableId::Tenants), 1000);
        assert_eq!(queues.view().info(&ReadContext::at(0), &"jobs".into()), Reply::Nil);
    });
    q.send(9, "QPAUSE jobs TENANT t1");
    let id = q.send(9, "PUB jobs m TENANT t999");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{id} 1 m"));
    assert_eq!(q.state.rows(TableId::Tenants), 2);
}

#[test]
fn a_full_list_of_tenants_refuses_only_new_ones() {
    let mut q = queues();
    q.state.limits.tenants = 2;
    let id = q.send(9, "PUB jobs m TENANT a");
    q.send(9, "QPAUSE jobs TENANT b");
    for command in ["PUB jobs m TENANT c", "QPAUSE jobs TENANT c", "QSET jobs TENANT c MAXLEN 1"] {
        assert!(q.send(9, command).starts_with("-QFULL the topic holds 2 tenants"), "{command}");
    }
    for command in ["PUB jobs m TENANT b", "PUB jobs m", "QRESUME jobs TENANT c", "QSET jobs TENANT c RESET"]
    {
        assert!(!q.send(9, command).starts_with('-'), "{command}");
    }
    q.send(9, &format!("QREMOVE jobs {id}"));
    assert_eq!(q.send(9, "QPAUSE jobs TENANT c"), "+OK");
}

#[test]
fn one_page_finds_a_key_among_more_jobs_than_it_may_examine() {
    let mut q = queues();
    for n in 0..20_000 {
        q.send_unchecked(9, &format!("PUB plain m KEY k{n}"));
        q.send_unchecked(9, &format!("PUB shared m KEY k{n} TENANT t{}", n % 2));
    }
    for search in ["plain CURSOR 0 KEY k19999", "shared CURSOR 0 KEY k19999 TENANT t1"] {
        assert!(q.send_unchecked(9, &format!("PEEK {search}")).contains("k19999"), "{search}");
    }
}

fn random_command(random: &mut Random, last_id: u64) -> String {
    let mut pick = |words: &[&'static str]| words[usize::try_from(random.below(words.len() as u64)).unwrap()];
    let (tenant, group) = (pick(&["a", "b", "c"]), pick(&["default", "default", "audit"]));
    let id = last_id.saturating_sub(pick(&["0", "1", "2", "3", "5", "8", "13", "21"]).parse().unwrap());
    let option = pick(&["", "", "KEY k", "KEY l", "DELAY 30", "PRIORITY 9", "UNIQUE u", "TTL 90"]);
    let limit = pick(&["RATE 2 50", "RATE OFF", "MAXLEASED 1", "MAXLEASED OFF", "MAXLEN 5", "RESET"]);
    let command = pick(&[
        "PUB t m TENANT $t $o",
        "PUB t m TENANT $t $o",
        "PUB t m TENANT $t $o",
        "PUB t m TENANT $t $o",
        "PUB t m $o",
        "FETCH t GROUP $g COUNT 3 LEASE 60",
        "FETCH t GROUP $g BLOCK 80 LEASE 60",
        "FETCH t GROUP $g LEASE 20",
        "ACK t $i GROUP $g",
        "NACK t $i@1 GROUP $g DELAY 20",
        "NACK t $i@1 GROUP $g DEAD",
        "QSET t TENANT $t $l",
        "QSET t TENANT * $l",
        "$rare",
        "$rare",
    ]);
    let rare = pick(&[
        "QPAUSE t TENANT $t",
        "QRESUME t TENANT $t",
        "QRESUME t TENANT $t",
        "QSET t KEYLIMIT 2",
        "QSET t KEYLIMIT 1",
        "QREMOVE t $i",
        "GROUPADD t audit FROM START",
        "GROUPDEL t audit",
        "REDRIVE t.dlq",
        "SUB t PREFETCH 2 LEASE 50",
        "PURGE t",
        "QDEL t",
    ]);
    let words = [("$t", tenant), ("$g", group), ("$o", option), ("$l", limit), ("$i", &id.to_string())];
    let command =
        words.iter().fold(command.replace("$rare", rare), |text, (name, word)| text.replace(name, word));
    command.trim_end().to_string()
}

/// After each command, `Script` compares the indexes with those of a snapshot, and checks that no
/// consumer waits in vain.
#[test]
fn random_commands_on_tenants_leave_no_row_behind() {
    for seed in 0..20 {
        let (mut random, mut q, mut last_id) = (Random::new(seed), queues(), 0);
        for _ in 0..400 {
            let client = random.below(3);
            match random.below(20) {
                0 => q.event(|queues, ctx, out| queues.close(ctx, conn(client), EndedBy::Client, out)),
                1..=3 => q.advance(random.below(40)),
                _ => {
                    let command = random_command(&mut random, last_id);
                    let reply = q.send(client, &command);
                    last_id = reply.parse().ok().filter(|_| command.starts_with("PUB")).unwrap_or(last_id);
                }
            }
        }
        q.send(9, "PURGE t");
        for tenant in ["a", "b", "c", "*"] {
            q.send(9, &format!("QSET t TENANT {tenant} RESET"));
            q.send(9, &format!("QRESUME t TENANT {}", tenant.replace('*', "d")));
        }
        q.advance(1);
        let tables = [TableId::Tenants, TableId::TenantsServed, TableId::TenantScans];
        assert_eq!(tables.map(|table| q.state.rows(table)), [0; 3], "seed {seed}");
    }
}
