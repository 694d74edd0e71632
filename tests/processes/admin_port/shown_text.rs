//! What the page shows of users' text, and what its searches find and leave out.

use std::collections::BTreeSet;

use quorate_harness::Cluster;
use serde_json::Value;

use super::{LOCALHOST, json_of, request, with_full_access};

fn get(cluster: &Cluster, route: &str, parameters: &[(&str, &str)]) -> Value {
    let encoded = |text: &str| String::from_iter(text.bytes().map(|byte| format!("%{byte:02x}")));
    let query = Vec::from_iter(parameters.iter().map(|(name, value)| format!("{name}={}", encoded(value))));
    json_of(&request(cluster, 1, false, &format!("/page/{route}?{}", query.join("&")), LOCALHOST))
}

fn rows(list: &Value) -> &[Value] {
    list["rows"].as_array().unwrap_or_else(|| panic!("{list}"))
}

#[test]
fn each_shown_text_finds_its_job() {
    let cluster = with_full_access(Cluster::plan(1));
    let mut client = cluster.resp_client(1);
    let ordinary = [
        "山田\u{3000}太郎",
        "9\u{202f}€",
        "👩\u{200d}💻❤\u{fe0f}",
        "می\u{200c}شود",
        r"CORP\nancy",
        r"\\host\tmp",
    ];
    let escaped: [&[u8]; 5] =
        [b"a\tb\r\nc", b"\"n\"\0\xff\\", "ad\u{200b}min\u{202e}".as_bytes(), br"CORP\xabier", b"\x1b[2J"];
    for text in ordinary.map(str::as_bytes).into_iter().chain(escaped) {
        let id = client.ask([b"PUB", text, text, b"NAME", text, b"TENANT", text, b"KEY", text]).text();
        let all = get(&cluster, "search", &[("match", "*")]);
        let hit = rows(&all["found"]).iter().find(|hit| hit["first_id"] == id).unwrap();
        let [topic, name, body] =
            [&hit["topic"], &hit["name"], &hit["body"]["text"]].map(|it| it.as_str().unwrap());
        let is_ordinary = ordinary.iter().any(|ordinary| ordinary.as_bytes() == text);
        assert_eq!(name.as_bytes() == text && body.as_bytes() == text, is_ordinary, "{hit}");
        let as_stored = str::from_utf8(text).unwrap_or(name);
        for field in [
            ("name", name),
            ("name", as_stored),
            ("tenant", name),
            ("key", name),
            ("contains", body),
            ("match", topic),
        ] {
            let found = get(&cluster, "search", &[field, ("match", "*")]);
            assert_eq!(
                Vec::from_iter(rows(&found["found"]).iter().map(|hit| &hit["first_id"])),
                [&id],
                "{field:?}"
            );
        }
        let in_topic =
            get(&cluster, "jobs", &[("topic", topic), ("tenant", name), ("key", name), ("contains", body)]);
        assert_eq!(rows(&in_topic["page"]).len(), 1, "{hit}");
    }
}

#[test]
fn a_search_in_a_history_ignores_case_and_says_what_it_cannot_search() {
    let cluster = with_full_access(Cluster::plan(1));
    let mut client = cluster.resp_client(1);
    client.ask(["QSET", "t", "HISTORY", "10", "3600000"]);
    let id = client.ask(["PUB", "t", &"large ".repeat(4000)]).text();
    client.ask(["FETCH", "t"]);
    client.ask(["ACK", "t", &id, "RESULT", "json:\"MÜLLER\"", "HISTORY"]);
    for (text, hits) in [("müller", 1), ("large", 0)] {
        let everywhere = get(&cluster, "search", &[("match", "*"), ("contains", text)]);
        let in_topic = get(&cluster, "jobs", &[("topic", "t"), ("state", "finished"), ("contains", text)]);
        for list in [&everywhere["found"], &in_topic["finished"]] {
            assert_eq!(rows(list).len(), hits, "{list}");
            assert!(list["not_searched"].as_str().is_some_and(|note| note.contains("16 KiB")), "{list}");
        }
    }
    assert_eq!(get(&cluster, "search", &[("match", "*")])["found"]["not_searched"], Value::Null);
}

#[test]
fn the_pages_of_a_search_list_each_job_once() {
    let cluster = with_full_access(Cluster::plan(1));
    let mut client = cluster.resp_client(1);
    client.ask(["QSET", "t", "HISTORY", "100000", "3600000"]);
    let mut publish = |jobs| {
        let ids =
            Vec::from_iter(client.pipeline((0..jobs).map(|_| ["PUB", "t", "x"])).iter().map(|id| id.text()));
        client.ask(["FETCH", "t", "COUNT", "1000", "LEASE", "600000"]);
        client.pipeline(ids.iter().map(|id| ["NACK", "t", id, "DEAD"]));
        ids
    };
    // The first jobs stay dead, and come after all the old events of the others.
    let (dead, retried) = (publish(140), publish(600));
    client.pipeline(retried.iter().map(|id| ["QRETRY", "t", id]));
    let leased = client.ask(["FETCH", "t", "COUNT", "1000", "LEASE", "600000"]);
    let ids = Vec::from_iter(leased.elements().iter().map(|job| job.elements()[0].text()));
    client.pipeline(ids.iter().map(|id| ["ACK", "t", id]));

    let (mut listed, mut cursor) = (Vec::new(), None::<String>);
    loop {
        let place = cursor.as_deref().map(|cursor| ("cursor", cursor));
        let page = get(&cluster, "search", &Vec::from_iter([("match", "*")].into_iter().chain(place)));
        let text = |hit: &Value, name| hit[name].as_str().unwrap().to_owned();
        listed.extend(rows(&page["found"]).iter().map(|hit| (text(hit, "first_id"), text(hit, "state"))));
        let Some(next) = page["found"]["next"].as_str() else { break };
        cursor = Some(next.to_owned());
    }
    assert_eq!(listed.len(), 740);
    let with_state =
        |ids: Vec<String>, state: &'static str| ids.into_iter().map(move |id| (id, state.to_owned()));
    assert_eq!(
        BTreeSet::from_iter(listed),
        with_state(dead, "dead").chain(with_state(retried, "done")).collect()
    );
}
