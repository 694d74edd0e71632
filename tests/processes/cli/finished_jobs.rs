//! `quorate` with results, pages and ranges of the history, old names, inboxes and dead children.

use quorate_harness::added_users::AddedUser;
use quorate_harness::users::{PASSWORD, add_user};
use quorate_harness::{Cluster, poll, run};
use serde_json::{Value, json};

use super::history::{dead_pipeline, quorate};
use super::jobs::{follow, json};
use super::{fails, run_cli};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a job with a step in the topic `pay`, which gets a history. Returns its id.
fn finish(cluster: &Cluster, pub_options: &str, ack_options: &str) -> String {
    let mut client = cluster.client(1);
    client.ask("QSET pay HISTORY 10000 3600000");
    let id = client.ask(&format!("PUB pay x {pub_options}"));
    client.ask_all("FETCH pay");
    client.ask(&format!("QSTEP pay {id}@1 charge json:1"));
    let ack = quorate(cluster, format!("ACK pay {id} {ack_options}").trim());
    assert_eq!(ack.out, "1\n", "{}", ack.err);
    id
}

#[test]
fn a_result_comes_from_its_key_or_its_event() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let id = finish(&cluster, "", "RESULT json:\"declined\x1b\" HISTORY");
    client.ask(&format!("SET pay{{pay}}:progress:{id} json:12345678901234567890"));
    let shown = quorate(&cluster, &format!("job show pay {id}"));
    let end = "progress, 20 bytes:\n  12345678901234567890\n\nresult, 11 bytes:\n  \"declined\\x1b\"\n";
    assert!(shown.code == Some(66) && shown.out.ends_with(end), "{shown:?}");
    assert!(quorate(&cluster, "job find --contains declined").out.contains(r#""declined\x1b""#));

    let largest = "x".repeat(65_536);
    let id = finish(&cluster, "", &format!("RESULT {largest} HISTORY"));
    assert!(json(&cluster, &["job", "show", "pay", &id])["result"] == largest);
    let id = finish(&cluster, "", &format!("RESULT {largest}x HISTORY"));
    assert!(quorate(&cluster, &format!("job show pay {id}")).out.contains("result: too large"));
    client.ask(&format!("SET pay{{pay}}:result:{id} json:7"));
    assert_eq!(json(&cluster, &["job", "show", "pay", &id])["result"], "json:7");

    client.ask("SET {no}history:result:5 bytes:paid");
    assert_eq!(quorate(&cluster, "job show {no}history 5").out, "\nresult, 4 bytes:\n  paid\n");
}

#[test]
fn results_and_progress_need_the_right_to_their_keys() {
    let cluster = Cluster::start_secured(1);
    let app = AddedUser::add(&cluster, "app --prefix pay");
    add_user(&cluster, "narrow", "~pay ~pay.dlq +@all");
    let id = cluster.root(1).ask("PUB pay x");
    cluster.root(1).ask(&format!("SET pay{{pay}}:progress:{id} json:SECRET"));
    let show = format!("job show pay {id}");
    assert!(run(&mut app.quorate(&show), "").out.contains("SECRET"));
    let (scheme, _) = app.url.split_once("://").unwrap();
    let (_, nodes) = app.url.split_once('@').unwrap();
    let url = format!("{scheme}://narrow:{PASSWORD}@{nodes}");
    let narrow = run(app.quorate(&show).arg("--url").arg(url), "");
    assert!(narrow.code == Some(0) && !narrow.out.contains("SECRET"), "{narrow:?}");
    assert!(narrow.err.contains("the progress cannot be read"), "{narrow:?}");
}

#[test]
fn pages_list_each_job_once_although_many_end_in_one_millisecond() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let oldest = finish(&cluster, "TENANT acme", "");
    let mut ids = Vec::from_iter((0..1001).map(|_| client.ask("PUB pay x TENANT acme")));
    ids.reverse();
    for batch in ids.chunks(600) {
        assert_eq!(quorate(&cluster, &format!("QREMOVE pay {}", batch.join(" "))).code, Some(0));
    }
    ids.extend([oldest.clone(), client.ask("PUB other x TENANT acme")]);
    client.ask("PUB pay x TENANT zeta");
    let mut page = quorate(&cluster, "job find --tenant acme --since 1h --count 200");
    let mut listed = Vec::new();
    loop {
        listed.extend(page.out.lines().skip(1).map(|row| row.split_whitespace().nth(4).unwrap().to_owned()));
        if !page.err.contains("more jobs match") {
            break;
        }
        page = follow(&page, "the next jobs");
    }
    listed.sort();
    ids.sort();
    assert_eq!(listed, ids);

    let ended = json(&cluster, &["job", "show", "pay", &oldest])["events"][0]["ended_at"].as_u64().unwrap();
    let hits = |range: String| -> Value {
        // This omits the open job, whose time can be 0.5 s too early.
        let found = json(&cluster, &words(&format!("job find pay --tenant acme {range}")));
        found["jobs"].as_array().unwrap().iter().map(|hit| hit["first_id"].to_string()).collect()
    };
    assert_eq!(hits(format!("--since {ended} --until {}", ended + 1)), json!([oldest]));
    assert_eq!(hits(format!("--until {ended}")), json!([]));
    fails(&cluster, &words("job find --cursor 17"), 2, "give the cursor");
}

#[test]
fn times_are_read_as_people_type_them() {
    let cluster = Cluster::start(1);
    for (typed, meant) in [
        ("2104-02-29", "2104-02-29 00:00:00"),
        (" 2100-3-1 9:05 ", "2100-03-01 09:05:00"),
        ("2101-12-31 23:59:59 UTC", "2101-12-31 23:59:59"),
        ("2101-03-02T14:30:07.123456Z", "2101-03-02 14:30:07"),
        ("2101-03-02T00:30+05:30", "2101-03-01 19:00:00"),
        ("2101-03-02 14:30:00 -0800", "2101-03-02 22:30:00"),
        ("2101-03-02 14:30:00,5+02", "2101-03-02 12:30:00"),
        ("4102444800", "2100-01-01 00:00:00"),
    ] {
        let output = run_cli(&cluster, &["job", "find", "--since", typed]);
        assert!(output.err.contains(&format!("in the future: {meant} UTC")), "{typed}: {output:?}");
    }
    for pair in ["1 week ago", "-3d", "Yesterday", "yesterday 14:30", "today", "23:59"].windows(2) {
        assert_eq!(run_cli(&cluster, &["job", "find", "--since", pair[0], "--until", pair[1]]).code, Some(0));
        fails(&cluster, &["job", "find", "--since", pair[1], "--until", pair[0]], 2, "must be after");
    }
    for unclear in ["", "7", "2026", "2100-02-29", "03/02/2026", "25:00", "2:30 pm", "14:30 CET", "1:00+€"]
    {
        fails(&cluster, &["job", "find", "--since", unclear], 2, "write a time as in");
    }
}

#[test]
fn a_step_is_not_dated_after_its_job_when_the_cluster_has_been_stopped() {
    let mut cluster = Cluster::start(1);
    let id = finish(&cluster, "", "");
    cluster.stop(1);
    // The outage must be longer than the second to which times are rounded.
    std::thread::sleep(std::time::Duration::from_millis(1500));
    cluster.spawn(1);
    cluster.wait_ready(1);
    let show = || Some(quorate(&cluster, &format!("job show pay {id}")).out);
    let out = poll("the job", || show().filter(|out| out.contains("charge")));
    let times = Vec::from_iter(out.match_indices(" UTC").map(|(at, _)| &out[at - 19..at]));
    assert!(matches!(times[..], [sent, end, step] if sent <= step && step <= end), "{out}");
}

#[test]
fn a_dead_child_shows_that_its_parent_is_gone_or_goes_with_it() {
    let cluster = Cluster::start(1);
    let ids = dead_pipeline(&cluster, &["charge"]);
    let removed = quorate(&cluster, &format!("job remove orders {} --dead-children", ids[0]));
    assert!(removed.out.ends_with("with its children, 2 jobs\n"), "{removed:?}");
    let ids = dead_pipeline(&cluster, &["charge"]);
    quorate(&cluster, &format!("job remove orders {} --children", ids[0]));
    for line in ["job list labels --state dead", "job find labels", &format!("job show labels {}", ids[1])] {
        let out = quorate(&cluster, line).out;
        assert!(out.contains("parent") && out.contains("  gone"), "{out}");
    }
    let all = quorate(&cluster, "job retry labels --all --state dead --yes");
    assert!(
        all.code == Some(0) && all.err.contains("skipping 1 job") && all.out == "retried 0 jobs\n",
        "{all:?}"
    );
    assert!(
        quorate(&cluster, &format!("job show labels {}", ids[1]))
            .out
            .contains("a job above it was cancelled")
    );
    let retried = quorate(&cluster, &format!("job retry labels {}", ids[1]));
    assert!(retried.code == Some(0) && retried.err.contains("is gone; if it was cancelled"), "{retried:?}");
}

#[test]
fn unread_messages_are_not_retried() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let id = client.ask("PUB orders x");
    client.ask(&format!("QSIGNAL orders {id} m v INBOX"));
    client.ask_all("FETCH orders");
    client.ask(&format!("ACK orders {id}"));
    let all = quorate(&cluster, "job retry orders --all --state dead --yes");
    assert!(all.code == Some(0) && all.out == "retried 0 jobs\n", "{all:?}");
    let letter = all.err.split("with the id ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
    let one = quorate(&cluster, &format!("job retry orders {letter}"));
    assert!(one.code != Some(0) && one.err.contains("it holds unread messages"), "{one:?}");
    assert_eq!(quorate(&cluster, "job remove orders --all --state dead --yes").out, "removed 1 job\n");
}

#[test]
fn messages_are_sent_once_and_shown() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let id = client.ask("PUB plans x");
    client.ask_all("FETCH plans");
    client.ask(&format!("QWAIT plans {id}@1 INBOX january"));
    let show = format!("job show plans {id}");
    assert!(quorate(&cluster, &show).err.contains(&format!("job send plans {id} JSON")));
    let send = |rest: &str| json(&cluster, &words(&format!("job send plans {id} {rest}")))["stored"].clone();
    let stored = ["12345678901234567890123 --message-id m1", "0 --message-id m1", "-2", "-2"].map(send);
    assert_eq!(stored, [true, false, true, true]);
    client.ask_all("FETCH plans");
    client.ask_all(&format!("QWAIT plans {id}@2 INBOX january"));
    let shown = quorate(&cluster, &show);
    let out = Vec::from_iter(shown.out.split_whitespace()).join(" ");
    for part in ["inbox 2 unread", "receive january done", "12345678901234567890123", "message m1 read"] {
        assert!(out.contains(part), "{part}: {out}");
    }
    assert!(shown.err.contains("which is not a failure"), "{shown:?}");
    fails(&cluster, &["job", "send", "plans", &id, "cancel"], 2, "not JSON");
    fails(&cluster, &["job", "send", "plans", &id, "null"], 2, "from a timeout");
    fails(&cluster, &words("job send plans 1 true"), 66, "has no job 1");
}

#[test]
fn a_receive_is_reopened_and_a_closed_inbox_is_shown() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let id = client.ask("PUB plans x");
    let send = format!("job send plans {id} true");
    let reopen = format!("job reopen plans {id} january");
    quorate(&cluster, &send);
    client.ask_all("FETCH plans LEASE 600000");
    client.ask_all(&format!("QWAIT plans {id}@1 INBOX january"));
    fails(&cluster, &words(&reopen), 1, "the job is leased");
    client.ask(&format!("NACK plans {id}@1 DEAD"));
    follow(&quorate(&cluster, &reopen), "to run the job now");
    assert_eq!(json(&cluster, &words(&reopen)), json!({ "reopened": false }));
    fails(&cluster, &words("job reopen plans 1 january"), 66, "has no job 1");

    let id = client.ask("PUB carts x");
    client.ask_all("FETCH carts");
    client.ask_all(&format!("QWAIT carts {id}@1 INBOX last CLOSE"));
    fails(&cluster, &["job", "send", "carts", &id, "true"], 66, "its inbox is closed");
    let shown = quorate(&cluster, &format!("job show carts {id}"));
    let out = Vec::from_iter(shown.out.split_whitespace()).join(" ");
    assert!(out.contains("inbox closed") && out.contains("receive last closed"), "{out}");
}

#[test]
fn old_names_are_forgotten_only_on_a_clear_request() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let ended = finish(&cluster, "NAME old", "");
    let live = client.ask("PUB pay x NAME live");
    fails(&cluster, &words("queue forget pay --older 7 --yes"), 2, "add a unit");
    fails(&cluster, &words("queue forget pay --older 0s"), 2, "add --yes");
    assert_eq!(json(&cluster, &words("queue forget pay --older 1h --yes")), json!({ "forgotten": 0 }));
    assert_eq!(json(&cluster, &words("queue forget pay --older 0s --yes")), json!({ "forgotten": 1 }));
    assert_ne!(client.ask("PUB pay x NAME old"), ended);
    assert_eq!(client.ask("PUB pay x NAME live"), live);
}
