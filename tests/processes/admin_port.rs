//! Tests who may see names and act on the admin port, and the metrics of topics.
//! tests/processes/browser/status_page.rs tests the page itself.

mod logins;
mod proxy;
mod shown_text;

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_harness::external_programs::or_skip;
use quorate_harness::metrics::metric;
use quorate_harness::network_namespaces::Network;
use quorate_harness::tls::{Tls, client_config};
use quorate_harness::users::{PASSWORD, add_user};
use quorate_harness::{Cluster, poll};
use serde_json::{Value, json};

const ROUTES_WITH_NAMES: [&str; 7] = [
    "/",
    "/page/job?topic=t&id=1",
    "/page/jobs?topic=t",
    "/page/search",
    "/page/main.js",
    "/page/data",
    "/metrics/topics",
];
const LOCALHOST: &str = "Host: localhost\r\n";
const FROM_PAGE: &str = "Quorate-Page: 1\r\nSec-Fetch-Site: same-origin\r\n";

fn request(cluster: &Cluster, id: usize, is_tls: bool, path: &str, headers: &str) -> String {
    send(cluster, id, is_tls, &format!("GET {path}"), headers)
}

fn act(cluster: &Cluster, parameters: &str, headers: &str) -> String {
    send(cluster, 1, false, &format!("POST /page/action?{parameters}"), headers)
}

fn json_of(response: &str) -> Value {
    serde_json::from_str(response.lines().last().unwrap_or_default()).expect(response)
}

fn send(cluster: &Cluster, id: usize, is_tls: bool, line: &str, headers: &str) -> String {
    send_with_body(cluster, id, is_tls, &format!("{line} HTTP/1.1\r\n{headers}\r\n"))
}

fn send_with_body(cluster: &Cluster, id: usize, is_tls: bool, text: &str) -> String {
    let exchange = || -> io::Result<String> {
        let mut tcp = TcpStream::connect(SocketAddr::new(cluster.address(id).ip(), cluster.admin_port(id)))?;
        let mut response = String::new();
        let connect = |tcp| Tls::connect(tcp, client_config(cluster.secret_file()), "localhost");
        if let Tls(Some(mut session)) = if is_tls { connect(&mut tcp)? } else { Tls::default() } {
            let mut stream = rustls::Stream::new(&mut *session, &mut tcp);
            stream.write_all(text.as_bytes())?;
            stream.read_to_string(&mut response)?;
        } else {
            tcp.write_all(text.as_bytes())?;
            tcp.read_to_string(&mut response)?;
        }
        Ok(response)
    };
    exchange().expect("the admin port responds")
}

fn status(response: &str) -> &str {
    &response[9..12]
}

fn login(user: &str, password: &str) -> String {
    format!("Host: any\r\nAuthorization: Basic {}\r\n", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

/// Returns a node that the tests reach from beyond loopback, if this machine allows namespaces.
fn remote_node(is_secured: bool) -> Option<(Cluster, Network)> {
    let network = or_skip(Network::new(1))?;
    let mut cluster = Cluster::plan_at(network.places());
    cluster.secret = is_secured.then(quorate_harness::secret::SecretFile::generate);
    Some((cluster, network))
}

fn start(cluster: &mut Cluster) {
    cluster.spawn(1);
    wait_ready(cluster);
}

fn wait_ready(cluster: &Cluster) {
    let admin = SocketAddr::new(cluster.address(1).ip(), cluster.admin_port(1));
    poll("the admin port", || TcpStream::connect(admin).ok());
    poll("a ready node", || (status(&request(cluster, 1, false, "/readyz", "")) == "200").then_some(()));
}

#[test]
fn an_open_node_shows_names_only_under_its_own_host_names() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--advertise", "db1.example:7411"];
    start(&mut cluster);
    for path in ROUTES_WITH_NAMES {
        for host in
            ["localhost:1", "LOCALHOST", "127.0.0.1:7413", "[::1]:7413", "10.1.2.3", "DB1.example.:7413"]
        {
            assert_eq!(
                status(&request(&cluster, 1, false, path, &format!("Host: {host}\r\n"))),
                "200",
                "{host}"
            );
        }
        for host in ["other.example", "localhost.other.example", "127.0.0.1.example", "", "a b"] {
            assert_eq!(
                status(&request(&cluster, 1, false, path, &format!("Host: {host}\r\n"))),
                "421",
                "{host}"
            );
        }
        let proxied = format!("{LOCALHOST}X-Forwarded-For: 10.0.0.1\r\n");
        assert_eq!(status(&request(&cluster, 1, false, path, &proxied)), "403");
    }
    let page = request(&cluster, 1, false, "/", &format!("{LOCALHOST}Origin: http://other.example\r\n"));
    assert!(page.contains("content-security-policy: default-src 'none'"), "{page}");
    assert!(!page.contains("access-control") && !page.contains("set-cookie"), "{page}");
    assert_eq!(status(&cluster.http(1, "POST /page/data").unwrap()), "405");
    assert_eq!(status(&request(&cluster, 1, false, "/metrics", "Host: other.example\r\n")), "200");
}

#[test]
fn beyond_loopback_an_open_node_shows_names_only_if_that_is_allowed() {
    let Some((mut cluster, _network)) = remote_node(false) else { return };
    let mut only_admin_port = Command::new("nsenter");
    // The first two arguments enter the node's namespace.
    only_admin_port.args(cluster.command(1).get_args().take(2)).arg("--data-dir").arg(cluster.data_dir(1));
    only_admin_port.arg(format!("--admin-listen={}:{}", cluster.address(1).ip(), cluster.admin_port(1)));
    // The harness gives an open node beyond loopback `--allow anonymous`.
    for (command, expected) in [(only_admin_port, "403"), (cluster.command(1), "200")] {
        cluster.spawn_with(1, command);
        wait_ready(&cluster);
        for path in ROUTES_WITH_NAMES {
            assert_eq!(status(&request(&cluster, 1, false, path, LOCALHOST)), expected, "{path}");
        }
        cluster.kill(1);
    }
}

#[test]
fn beyond_loopback_a_login_needs_tls() {
    let Some((mut cluster, _network)) = remote_node(true) else { return };
    start(&mut cluster);
    let root = login("root", &cluster.secret_file().password());
    for path in ROUTES_WITH_NAMES {
        let plain = request(&cluster, 1, false, path, &root);
        assert!(status(&plain) == "403" && plain.contains("use https://"), "{plain}");
        assert!(!request(&cluster, 1, false, path, LOCALHOST).contains("www-authenticate"));
        assert_eq!(status(&request(&cluster, 1, true, path, &root)), "200");
    }
    for is_tls in [false, true] {
        assert_eq!(status(&request(&cluster, 1, is_tls, "/metrics", LOCALHOST)), "200");
    }
}

#[test]
fn a_viewer_has_the_rights_of_its_user() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "app", "~app:* +@all");
    let mut root = cluster.root(1);
    for command in ["PUB app:jobs x", "PUB foreign x", "LOCK app:db OWNER a", "LOCK foreign OWNER b"] {
        assert!(root.ask(command).parse::<u64>().is_ok());
    }
    let get = |path: &str, headers: &str| request(&cluster, 1, true, path, headers);
    for path in ROUTES_WITH_NAMES {
        assert!(get(path, LOCALHOST).contains("www-authenticate: Basic"), "{path}");
    }
    for wrong in [login("app", "wrong"), login("unknown", PASSWORD), "Authorization: Basic !\r\n".to_owned()]
    {
        assert_eq!(status(&get("/page/data", &wrong)), "401");
    }
    assert_eq!(metric(&cluster, 1, "quorate_auth_failures_total"), 2);

    let app = login("app", PASSWORD);
    for route in ["/page/data", "/metrics/topics"] {
        for pattern in ["", "*", "f*", "%3Foreig*", "[af]*"] {
            let response = get(&format!("{route}?match={pattern}"), &app);
            let is_refused = route == "/metrics/topics" || pattern == "f*";
            assert_eq!(response.contains("app:jobs"), !is_refused && pattern != "%3Foreig*", "{response}");
            assert!(!response.contains("foreign"), "{response}");
            assert!(!is_refused || response.contains("it may use app:*"), "{response}");
        }
        let own = get(&format!("{route}?match=app%3A*"), &app);
        assert!(own.contains("app:jobs") && !own.contains("foreign"), "{own}");
        assert!(get(route, &login("root", &cluster.secret_file().password())).contains("foreign"));
    }
    assert!(!root.ask_all("ACL LOG").contains("lockwaits"), "the page's own commands are no refusals");
    assert_eq!(root.ask("ACL SETUSER app off"), "+OK");
    assert_eq!(status(&get("/page/data", &app)), "401");
}

#[test]
fn each_topic_has_its_metrics_on_one_node() {
    let cluster = Cluster::start_sharded(3);
    let mut client = cluster.resp_client(1);
    let samples = |text: &str| -> Vec<String> {
        let pages = (1..=3).map(|id| request(&cluster, id, false, "/metrics/topics", LOCALHOST));
        let pages = pages.collect::<String>();
        pages.lines().filter(|line| line.starts_with(text)).map(str::to_owned).collect()
    };
    client.ask(["GROUPADD", "deep\"\n", "audit"]);
    client.pipeline((0..40).map(|_| ["PUB", "deep\"\n", "x"]));
    client.ask(["FETCH", "deep\"\n", "COUNT", "3", "GROUP", "audit", "LEASE", "600000"]);
    client.ask(["QPAUSE", "deep\"\n", "GROUP", "audit"]);
    client.pipeline((0..3100).map(|n| ["PUB".to_owned(), format!("a{n}"), "x".to_owned()]));
    let expected = [
        r#"quorate_topic_messages{topic="deep\"\\x0a"} 40"#,
        r#"quorate_group_messages{topic="deep\"\\x0a",group="audit",state="ready"} 37"#,
        r#"quorate_group_messages{topic="deep\"\\x0a",group="audit",state="leased"} 3"#,
        r#"quorate_group_consumers{topic="deep\"\\x0a",group="audit"} 1"#,
        r#"quorate_group_oldest_ready_seconds{topic="deep\"\\x0a",group="audit"} 0.0"#,
    ];
    for line in expected {
        poll(line, || (samples(line.rsplit_once(' ').unwrap().0) == [line]).then_some(()));
    }
    let count =
        |id| request(&cluster, id, false, "/metrics/topics", LOCALHOST).matches("topic_messages{").count();
    poll("the longest topics of all shards", || {
        (1..=3).all(|id| (500..=1000).contains(&count(id))).then_some(())
    });
    assert!(!request(&cluster, 1, false, "/metrics", LOCALHOST).contains("deep"));
}

#[test]
fn the_topics_of_one_shard_may_take_all_rows_of_the_metrics() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 32;
    cluster.spawn_all();
    cluster.wait_for_all_shards(1);
    let mut client = cluster.resp_client(1);
    for (topics, listed) in [(41, 41), (1200, 1000)] {
        let create = |n| ["QSET".to_owned(), format!("{{app}}{n}"), "MAXDELIVER".to_owned(), "3".to_owned()];
        client.pipeline((0..topics).map(create));
        client.ask(["PUB", &format!("{{app}}{}", topics - 1), "x"]);
        let page = poll("the rows", || {
            let page = request(&cluster, 1, false, "/metrics/topics", LOCALHOST);
            (page.matches("topic_messages{").count() == listed).then_some(page)
        });
        assert!(page.contains(&format!("quorate_topic_messages{{topic=\"{{app}}{}\"}} 1\n", topics - 1)));
    }
}

fn with_full_access(mut cluster: Cluster) -> Cluster {
    cluster.flags = vec!["--page-access", "full"];
    start(&mut cluster);
    cluster
}

/// Waits for the log line of an action, and returns the commands of all such lines.
fn actions_until(cluster: &Cluster, last: &str) -> Vec<String> {
    let command =
        |line: &str| Some(line.strip_suffix(" from the status page")?.split_once(" sends ")?.1.to_owned());
    poll(last, || {
        let commands: Vec<String> = cluster.log(1).lines().filter_map(command).collect();
        (commands.last()? == last).then_some(commands)
    })
}

#[test]
fn by_default_the_content_of_jobs_stays_in_the_node_and_actions_are_off() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let id = client.ask("PUB t SECRET-BODY KEY SECRET-KEY HEADER token SECRET-VALUE");
    client.ask_all("FETCH t");
    assert_eq!(client.ask(&format!("NACK t {id} DEAD REASON SECRET-REASON")), "1");
    for topic in ["t", "t.dlq"] {
        let response =
            request(&cluster, 1, false, &format!("/page/jobs?topic={topic}&state=dead&id={id}"), LOCALHOST);
        let data = json_of(&response);
        assert_eq!(data["page"]["rows"][0]["first_id"], id);
        assert_eq!(data["job"]["headers"], json!([["token", null]]));
        assert!(!response.contains("SECRET"), "{response}");
    }
    // The hits of a search would show the content.
    for (route, search) in
        ["jobs", "job-ids"].into_iter().flat_map(|to| ["key", "contains", "reason"].map(|by| (to, by)))
    {
        let path = format!("/page/{route}?topic=t&state=dead&{search}=SECRET-KEY");
        assert!(
            request(&cluster, 1, false, &path, LOCALHOST).contains("needs a node with --page-access full")
        );
    }
    let refusal =
        act(&cluster, &format!("action=remove&topic=t&id={id}"), &format!("{LOCALHOST}{FROM_PAGE}"));
    assert!(status(&refusal) == "403" && refusal.contains("--page-access full"), "{refusal}");
    assert_eq!(client.ask(&format!("QREMOVE t {id}")), "1");
}

#[test]
fn by_default_neither_the_history_nor_a_search_shows_the_content_of_jobs() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    client.ask("QSET t HISTORY 10 3600000");
    let id =
        client.ask("PUB t SECRET-BODY NAME SECRET-NAME KEY SECRET-KEY TENANT acme HEADER token SECRET-VALUE");
    client.ask_all("FETCH t");
    client.ask(&format!("NACK t {id} REASON SECRET-REASON"));
    client.ask_all("FETCH t WORKER web-1");
    client.ask(&format!("QSTEP t {id}@2 charge SECRET-STEP"));
    assert_eq!(client.ask(&format!("QSIGNAL t {id} SECRET-ID SECRET-MESSAGE INBOX")), "1");
    client.ask(&format!("SET t{{t}}:progress:{id} SECRET-PROGRESS"));
    let get = |path: &str| {
        let response = request(&cluster, 1, false, path, LOCALHOST);
        assert!(!response.contains("SECRET"), "{response}");
        json_of(&response)
    };
    for (state, newest_event) in [("leased", "failed"), ("done", "done")] {
        let data = get(&format!("/page/jobs?topic=t&state=leased&id={id}"));
        assert_eq!(data["past"]["events"][0]["outcome"], newest_event);
        assert!(data.to_string().contains("web-1") && data.to_string().contains("charge"), "{data}");
        // The unread message becomes a dead letter of the same tenant.
        let found = get("/page/search?match=*&tenant=acme");
        assert!(
            found["found"]["rows"].as_array().unwrap().iter().any(|row| row["state"] == state),
            "{found}"
        );
        client.ask(&format!("ACK t {id} RESULT SECRET-RESULT HISTORY"));
    }
    let hidden = json!({ "is_hidden": true });
    assert_eq!(
        get(&format!("/page/job?topic=t&id={id}"))["output"],
        json!({ "result": hidden, "progress": hidden })
    );
    assert_eq!(get("/page/jobs?topic=t&state=finished")["finished"]["rows"][0]["result"], hidden);
    assert_eq!(get("/page/jobs?topic=t&state=finished&contains=x")["finished"]["code"], "NOPERM");
    for field in ["name", "key", "contains"] {
        assert_eq!(get(&format!("/page/search?match=*&{field}=SECRET-NAME"))["found"]["code"], "NOPERM");
    }
    assert_eq!(get("/page/jobs?topic=t&reason=%3Cid%3E")["page"]["code"], "NOPERM");
}

#[test]
fn a_signal_needs_json_and_is_logged_without_its_value() {
    let cluster = with_full_access(Cluster::plan(1));
    let id = cluster.client(1).ask("PUB t x");
    let signal = |rest: &str, value: &str| {
        let line = format!("POST /page/action?action=signal&topic=t&id={id}&{rest} HTTP/1.1");
        let headers = format!("{LOCALHOST}{FROM_PAGE}Content-Length: {}\r\n", value.len());
        send_with_body(&cluster, 1, false, &format!("{line}\r\n{headers}\r\n{value}"))
    };
    for (rest, value) in [("name=ok", ""), ("", "1"), ("name=ok", "yes")] {
        assert_eq!(status(&signal(rest, value)), "400", "{rest} {value}");
    }
    assert_eq!(json_of(&signal("name=ok", r#""SECRET""#)), 1);
    assert_eq!(actions_until(&cluster, &format!("QSIGNAL t {id} ok")).len(), 1);
    assert_eq!(json_of(&signal("name=m1&inbox", r#""SECRET""#)), 1);
    assert_eq!(actions_until(&cluster, &format!("QSIGNAL t {id} m1 INBOX")).len(), 2);
}

#[test]
fn only_the_page_itself_can_act_and_each_action_is_logged() {
    let cluster = with_full_access(Cluster::plan(1));
    let remove = format!("action=remove&topic=t&id={}", cluster.client(1).ask("PUB t x"));
    let own = format!("{LOCALHOST}{FROM_PAGE}");
    for foreign in [
        "Sec-Fetch-Site: same-origin\r\nOrigin: http://localhost",
        "Quorate-Page: 1",
        "Quorate-Page: 1\r\nSec-Fetch-Site: same-site\r\nOrigin: http://localhost",
        "Quorate-Page: 1\r\nSec-Fetch-Site: cross-site",
        "Quorate-Page: 1\r\nOrigin: http://localhost:8000",
        "Quorate-Page: 1\r\nOrigin: null",
    ] {
        assert_eq!(status(&act(&cluster, &remove, &format!("{LOCALHOST}{foreign}\r\n"))), "403", "{foreign}");
    }
    let rebound = format!("Host: other.example\r\nOrigin: http://other.example\r\n{FROM_PAGE}");
    assert_eq!(status(&act(&cluster, &remove, &rebound)), "421");
    for (method, expected) in [("GET", "404"), ("OPTIONS", "405")] {
        assert_eq!(
            status(&send(&cluster, 1, false, &format!("{method} /page/action?{remove}"), &own)),
            expected
        );
    }
    for wrong in ["", "action=QDEL&topic=t", "action=remove&topic=t", &format!("{remove}&group=g")] {
        assert_eq!(status(&act(&cluster, wrong, &own)), "400", "{wrong}");
    }
    assert!(act(&cluster, "action=remove&topic=t&id=1,FORGET", &own).contains("take ids"));
    assert!(act(&cluster, "action=retry&topic=t&id=1,", &own).contains("is not a message id"));

    let plain_http = "Host: 10.1.2.3:7413\r\nOrigin: http://10.1.2.3:7413\r\nQuorate-Page: 1\r\n";
    assert_eq!(json_of(&act(&cluster, &remove, plain_http)), 1);
    // More than the limit on the log lines that clients cause.
    for _ in 0..110 {
        assert_eq!(json_of(&act(&cluster, "action=resume&topic=t", &own)), "OK");
    }
    assert_eq!(json_of(&act(&cluster, "action=pause&topic=a%0A%1B%22+b%FF&group=default", &own)), "OK");
    assert_eq!(actions_until(&cluster, r#"QPAUSE "a\u{a}\u{1b}\" b\xff" GROUP default"#).len(), 112);
}

#[test]
fn jobs_and_actions_need_the_rights_of_the_viewer_also_to_the_dead_letters() {
    let cluster = with_full_access(Cluster::plan_secured(1));
    for (user, rules) in [
        ("narrow", "~t +@all"),
        ("monitor", "~* +qinfo +qstats"),
        ("reader", "%R~t* +@all"),
        ("owner", "~t* +@all"),
    ] {
        add_user(&cluster, user, rules);
    }
    let mut root = cluster.root(1);
    let id = root.ask("PUB t SECRET-BODY");
    root.ask_all("FETCH t");
    assert_eq!(root.ask(&format!("NACK t {id} DEAD")), "1");
    let job = format!("topic=t&id={id}");
    let act_as = |user: &str, action: &str| {
        json_of(&act(&cluster, &format!("action={action}&{job}"), &(login(user, PASSWORD) + FROM_PAGE)))
    };
    for user in ["narrow", "monitor", "reader"] {
        let seen =
            request(&cluster, 1, true, &format!("/page/jobs?{job}&state=dead"), &login(user, PASSWORD));
        assert_eq!(seen.contains("SECRET"), user == "reader", "{seen}");
        let found = request(&cluster, 1, true, "/page/search?match=*", &login(user, PASSWORD));
        assert_eq!(found.contains("SECRET"), user == "reader", "{found}");
        assert_eq!(json_of(&seen)["actions"] == json!([]), user != "narrow", "{seen}");
        for action in ["retry", "remove"] {
            assert_eq!(act_as(user, action)["code"], "NOPERM", "{user}");
        }
    }
    assert!(root.ask_all("ACL LOG").contains("qremove"));
    assert_eq!(
        status(&act(&cluster, &format!("action=retry&{job}"), &format!("{LOCALHOST}{FROM_PAGE}"))),
        "401"
    );
    assert_eq!(act_as("owner", "retry"), 1);
    poll("the user in the log", || cluster.log(1).contains("user owner at 127.0.0.1:").then_some(()));
}
