//! Tests what needs many tenants. `replies/tenants.txt` of the suites has the rules.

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
