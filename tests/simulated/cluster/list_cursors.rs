//! Tests the option CURSOR of LOCKS, LOCKWAITS, QLIST and QSTATS.

use quorate_harness::resp::Value;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// Reads a whole list, and calls `between` with each cursor. Returns the sorted values of `field`.
fn read_all(
    cluster: &mut ThreadCluster,
    client: Client,
    words: &str,
    field: &str,
    mut between: impl FnMut(&mut ThreadCluster, &str),
) -> Vec<String> {
    let (mut cursor, mut values) = ("0".to_owned(), Vec::new());
    loop {
        let page = cluster.call(client, words.split(' ').chain(["CURSOR", &cursor]));
        let [next, rows] = page.elements() else { panic!("{words}: {page}") };
        let value =
            |row: &Value| Some(row.elements().chunks(2).find(|pair| pair[0].text() == field)?[1].text());
        values.extend(rows.elements().iter().map(|row| value(row).expect("the field")));
        cursor = next.text();
        if cursor == "0" {
            values.sort();
            return values;
        }
        between(cluster, &cursor);
    }
}

fn send_all(cluster: &mut ThreadCluster, client: Client, lines: impl IntoIterator<Item = String>) {
    let replies = cluster.ask(client, &Vec::from_iter(lines).join("; "));
    assert_eq!(replies.iter().find(|reply| reply.starts_with('-')), None);
}

#[test]
fn what_stays_during_a_scan_of_all_shards_is_listed_once() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 16));
    let [client, other] = [(); 2].map(|()| cluster.connect(1));
    let names: Vec<String> = (10..70).map(|n| format!("n{n}")).collect();
    let create = |name: &String| [format!("LOCK {name} OWNER {name} TTL 600000"), format!("PUB {name} m")];
    send_all(cluster, other, names.iter().flat_map(create));
    let remove = |name: &String| [format!("LOCKFORCE {name}"), format!("QDEL {name}")];
    for (command, field) in [("LOCKS", "name"), ("QLIST", "topic"), ("QSTATS", "topic")] {
        let passing: Vec<String> = names.iter().map(|name| format!("{name}-{command}")).collect();
        send_all(cluster, other, passing[..30].iter().flat_map(create));
        let mut changes = passing[..30].iter().zip(&passing[30..]);
        let change = |cluster: &mut ThreadCluster, _: &str| {
            if let Some((old, new)) = changes.next() {
                send_all(cluster, other, [remove(old), create(new)].concat());
            }
        };
        let mut listed = read_all(cluster, client, &format!("{command} COUNT 3"), field, change);
        listed.retain(|name| !name.contains('-'));
        assert_eq!(listed, names, "{command}");
        let matching = read_all(cluster, client, &format!("{command} MATCH n?5"), field, |_, _| ());
        assert_eq!(matching, ["n15", "n25", "n35", "n45", "n55", "n65"], "{command}");
    }

    // A page can end between the holders of one lock, and between its waiters.
    send_all(
        cluster,
        other,
        names[..5].iter().map(|owner| format!("LOCK one SHARED OWNER {owner} TTL 600000")),
    );
    assert_eq!(read_all(cluster, client, "LOCKS MATCH one COUNT 2", "owner", |_, _| ()), names[..5]);
    for owner in &names[5..10] {
        let waiter = cluster.connect(1);
        cluster.send(waiter, &format!("LOCK one OWNER {owner} WAIT 600000"));
    }
    cluster.poll("all waiters", |cluster| {
        (read_all(cluster, client, "LOCKWAITS COUNT 2", "waiter", |_, _| ()) == names[5..10]).then_some(())
    });

    for (words, error) in [
        ("LOCKS CURSOR 7", "-ERR invalid cursor"),
        ("QLIST CURSOR 16-0-", "-ERR invalid cursor"),
        ("LOCKWAITS COUNT 1", "-ERR syntax error: MATCH and COUNT need CURSOR"),
    ] {
        assert!(cluster.call(client, words.split(' ')).text().starts_with(error), "{words}");
    }
}

#[test]
fn a_search_that_is_too_long_for_one_request_takes_several_pages() {
    let cluster = &mut ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    let name = |n: usize| format!("{}{n}", "a".repeat(200));
    send_all(
        cluster,
        client,
        (100..250).flat_map(|n| [format!("LOCK {}", name(n)), format!("PUB {} m", name(n))]),
    );
    let pattern = format!("*{}249", "a".repeat(100));
    for (command, field) in [("LOCKS", "name"), ("QLIST", "topic")] {
        let refusal = cluster.call(client, [command, "MATCH", &pattern]).text();
        assert!(refusal.starts_with("-ERR") && refusal.contains("use CURSOR"), "{refusal}");
        let mut pages = 1;
        assert_eq!(
            read_all(cluster, client, &format!("{command} MATCH {pattern}"), field, |_, _| pages += 1),
            [name(249)]
        );
        assert!(pages > 4, "{pages}");
    }
}

#[test]
fn a_cursor_shows_no_foreign_name() {
    let cluster = &mut ThreadCluster::start(Setup { has_secret: true, ..Setup::new(1, 1) });
    cluster.add_user("all", "+@all ~*");
    cluster.add_user("app", "+@all ~m:* ~one");
    let [all, app] = ["all", "app"].map(|user| cluster.log_in(1, user));
    let names = ["a", "m:1", "m:2", "n", "one", "one-secret"];
    send_all(cluster, all, names.iter().flat_map(|name| [format!("LOCK {name}"), format!("PUB {name} m")]));
    for (command, field) in [("LOCKS", "name"), ("QLIST", "topic"), ("QSTATS", "topic")] {
        let own = |_: &mut ThreadCluster, cursor: &str| {
            assert!(cursor.ends_with("-6d3a32"), "{command}: {cursor} is not m:2")
        };
        assert_eq!(
            read_all(cluster, app, &format!("{command} MATCH m:* COUNT 1"), field, own),
            ["m:1", "m:2"]
        );
        let none = |_: &mut ThreadCluster, cursor: &str| panic!("{command}: {cursor}");
        assert_eq!(read_all(cluster, app, &format!("{command} MATCH one COUNT 1"), field, none), ["one"]);
        assert!(cluster.call(app, [command, "CURSOR", "0"]).text().starts_with("-NOPERM"));
        // Cursors at the foreign names `a` and `n`.
        let mut page = |cursor| cluster.call(app, [command, "CURSOR", cursor, "MATCH", "m:*"]);
        assert_eq!(page("0-0-61").elements()[1].elements().len(), 2);
        assert_eq!(page("0-0-6e").to_string(), "*2 $1 0 *0");
    }
}
