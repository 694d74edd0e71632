//! Tests the status page in Chromium. `tests/processes/browser/page/check.js` has the scenarios.

use quorate_harness::browser::Browser;
use quorate_harness::users::{PASSWORD, add_user};
use quorate_harness::{Cluster, poll};
use serde_json::{Value, json};

fn describe(cluster: &Cluster) -> Value {
    let node =
        |id| json!({ "client": cluster.port(id), "admin": cluster.admin_port(id), "pid": cluster.pid(id) });
    json!({ "nodes": (1..=cluster.size()).map(node).collect::<Value>(), "password": PASSWORD })
}

#[test]
fn the_page_follows_a_cluster_under_load_until_its_last_node_dies() {
    let Some(browser) = Browser::find() else { return };
    let cluster = Cluster::start_sharded(3);
    browser.check("open", &describe(&cluster));
}

#[test]
fn an_operator_finds_reads_and_steers_jobs() {
    let Some(browser) = Browser::find() else { return };
    let mut cluster = Cluster::plan(1);
    (cluster.shards, cluster.flags) = (4, vec!["--page-access", "full"]);
    cluster.spawn_all();
    browser.check("jobs", &describe(&cluster));
}

#[test]
fn each_action_reaches_the_jobs_that_it_names() {
    let Some(browser) = Browser::find() else { return };
    let mut cluster = Cluster::plan(1);
    (cluster.shards, cluster.flags) = (4, vec!["--page-access", "full"]);
    cluster.spawn_all();
    browser.check("scopes", &describe(&cluster));
}

#[test]
fn problems_come_first_among_many_topics() {
    let Some(browser) = Browser::find() else { return };
    let mut cluster = Cluster::plan(1);
    cluster.shards = 4;
    cluster.flags = vec!["--page-access", "full"];
    cluster.spawn_all();
    browser.check("attention", &describe(&cluster));
}

#[test]
fn support_finds_what_has_happened_to_a_job() {
    let Some(browser) = Browser::find() else { return };
    let mut cluster = Cluster::plan(1);
    (cluster.shards, cluster.flags) = (4, vec!["--page-access", "full"]);
    cluster.spawn_all();
    browser.check("history", &describe(&cluster));
}

#[test]
fn support_sees_all_of_a_finished_job() {
    let Some(browser) = Browser::find() else { return };
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--page-access", "full"];
    cluster.spawn_all();
    browser.check("finished", &describe(&cluster));
}

#[test]
fn shown_text_finds_its_job_and_going_back_finds_the_place() {
    let Some(browser) = Browser::find() else { return };
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--page-access", "full"];
    cluster.spawn_all();
    browser.check("shown", &describe(&cluster));
}

#[test]
fn an_open_page_offers_a_login_when_its_user_is_removed() {
    let Some(browser) = Browser::find() else { return };
    let cluster = Cluster::start_secured(1);
    for user in ["ann", "admin"] {
        add_user(&cluster, user, "~* &* +@all");
    }
    browser.check("logins", &describe(&cluster));
}

#[test]
fn a_user_logs_in_over_tls_and_sees_its_own_names() {
    let Some(browser) = Browser::find() else { return };
    let mut cluster = Cluster::plan_secured(1);
    cluster.flags = vec!["--page-access", "full"];
    cluster.spawn_all();
    poll("READY", || (cluster.client(1).ask("READY") == "+OK").then_some(()));
    add_user(
        &cluster,
        "app",
        "~app:* ~app:j* ~app:jobs %R~shared:* ~exact %W~foreign +@all -mget -lockwaits",
    );
    assert!(cluster.root(1).ask("PUB shared:news x").parse::<u64>().is_ok());
    assert!(cluster.root(1).ask("PUB foreign x").parse::<u64>().is_ok());
    assert_eq!(cluster.root(1).ask("SET exact{exact}:result:7 json:SECRET"), "+OK");
    browser.check("secured", &describe(&cluster));
}
