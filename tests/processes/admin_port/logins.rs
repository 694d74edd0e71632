//! What a browser gets when its login ends or changes. A headless one hides its login dialog.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use quorate_harness::users::{PASSWORD, add_user};
use quorate_harness::{Cluster, poll};

use super::{
    FROM_PAGE, LOCALHOST, ROUTES_WITH_NAMES, act, json_of, login, request, start, status, with_full_access,
};

const CHALLENGE: &str = "www-authenticate: Basic";

fn opens_dialog(response: &str) -> bool {
    status(response) == "401" && response.contains(CHALLENGE)
}

#[test]
fn a_login_ends_with_its_user_or_its_password() {
    let cluster = with_full_access(Cluster::plan_secured(1));
    let (mut root, ann) = (cluster.root(1), login("ann", PASSWORD));
    let id = root.ask("PUB t x");
    for change in ["DELUSER ann", "SETUSER ann off", "SETUSER ann resetpass >another-long-password"] {
        add_user(&cluster, "ann", "~* +@all");
        assert_eq!(status(&request(&cluster, 1, true, "/page/data", &ann)), "200");
        assert!(!root.ask(&format!("ACL {change}")).starts_with('-'));
        for path in ROUTES_WITH_NAMES.into_iter().chain(["/login"]) {
            assert!(opens_dialog(&request(&cluster, 1, true, path, &ann)), "{change}: {path}");
        }
        let from_page = format!("{ann}{FROM_PAGE}");
        let poll = request(&cluster, 1, true, "/page/data", &from_page);
        for response in [poll, act(&cluster, &format!("action=remove&topic=t&id={id}"), &from_page)] {
            assert!(status(&response) == "401" && !opens_dialog(&response), "{change}: {response}");
        }
    }
    assert_eq!(status(&request(&cluster, 1, true, "/", &login("ann", "another-long-password"))), "200");
    assert_eq!(root.ask(&format!("QREMOVE t {id}")), "1");
}

#[test]
fn each_request_has_the_present_rights_of_its_own_login() {
    let cluster = Cluster::start_secured(1);
    let mut root = cluster.root(1);
    for user in ["ann", "bob"] {
        add_user(&cluster, user, &format!("~{user}:* +@all"));
        root.ask(&format!("PUB {user}:jobs x"));
    }
    let sees = |user: &str| {
        let response = request(&cluster, 1, true, "/page/data", &login(user, PASSWORD));
        assert!(json_of(&response)["identity"].as_str().unwrap().ends_with(user), "{response}");
        assert!(response.contains("cache-control: no-store"), "{response}");
        ["ann:jobs", "bob:jobs"].map(|topic| response.contains(topic))
    };
    assert_eq!([sees("ann"), sees("bob"), sees("ann")], [[true, false], [false, true], [true, false]]);
    assert_eq!(root.ask("ACL SETUSER ann resetkeys ~bob:*"), "+OK");
    assert_eq!(sees("ann"), [false, true]);

    // A proxy sends the requests of all its viewers on one connection, unless the node closes it.
    let mut kept = TcpStream::connect(("127.0.0.1", cluster.admin_port(1))).unwrap();
    let get = |headers: &str| format!("GET /page/data HTTP/1.1\r\nConnection: keep-alive\r\n{headers}\r\n");
    kept.write_all((get(&login("bob", PASSWORD)) + &get(LOCALHOST)).as_bytes()).unwrap();
    let mut responses = String::new();
    kept.read_to_string(&mut responses).unwrap();
    assert_eq!(responses.matches("HTTP/1.1 ").count(), 1, "{responses}");
    assert!(responses.contains("connection: close"), "{responses}");
}

#[test]
fn a_viewer_can_change_its_user_and_give_an_optional_login() {
    let mut cluster = Cluster::plan_secured(1);
    cluster.flags = vec!["--allow", "anonymous"];
    start(&mut cluster);
    let get = |path: &str, headers: &str| request(&cluster, 1, true, path, headers);
    let [ann, bob] = ["ann", "bob"].map(|user| {
        add_user(&cluster, user, "~* +@all");
        login(user, PASSWORD)
    });
    assert_eq!(status(&get("/", LOCALHOST)), "200");
    assert!(opens_dialog(&get("/login", LOCALHOST)) && opens_dialog(&get("/login?from=ann", &ann)));
    for response in [get("/login", &ann), get("/login?from=ann", &bob)] {
        assert!(status(&response) == "303" && response.contains("location: ./\r\n"), "{response}");
    }
}

#[test]
fn a_node_without_a_majority_lets_a_viewer_log_in_as_root() {
    let mut cluster = Cluster::start_secured(3);
    add_user(&cluster, "ann", "~* +@all");
    cluster.kill(2);
    cluster.kill(3);
    let (ann, root) = (login("ann", PASSWORD), login("root", &cluster.secret_file().password()));
    let get = |path: &str, headers: &str| request(&cluster, 1, true, path, headers);
    let page = poll("the refusal", || Some(get("/", &ann)).filter(|page| page.contains("log in as root")));
    assert!(opens_dialog(&page) && opens_dialog(&get("/login", &ann)), "{page}");
    // An open page and Prometheus keep their login for the time after the outage.
    for path in ["/page/data", "/metrics/topics"] {
        let response = get(path, &ann);
        assert!(status(&response) == "503" && response.contains(CHALLENGE), "{response}");
    }
    assert_eq!([status(&get("/login", &root)), status(&get("/page/data", &root))], ["303", "200"]);
}
