//! Scrapes the pods with a real Prometheus, as the PodMonitor tells the Prometheus Operator to.

use quorate_harness::poll;
use quorate_harness::prometheus::{Prometheus, instance};
use serde_json::{Value, json};

use super::chart::{Objects, has_tools};
use super::pods::Pods;

const GUIDES: [&str; 2] = [
    include_str!("../../../docs/coding/production.md"),
    include_str!("../../../docs/operating/kubernetes.md"),
];

fn endpoints(objects: &Objects) -> &[Value] {
    objects.get("PodMonitor", "quorate")["spec"]["podMetricsEndpoints"].as_array().expect("a list")
}

/// Returns the content of the guide's Secret. `ca.pem` is the path of a file.
fn create_secret(pods: &Pods, ca_file: &std::path::Path) -> Value {
    let added = pods.exec(1, "user add prometheus --monitor");
    let login = added.out.split_once("quorates://prometheus:").and_then(|(_, rest)| rest.split_once('@'));
    let (password, _) = login.unwrap_or_else(|| panic!("{added:?}"));
    let ca = pods.exec(1, &format!("secret ca {}", pods.cluster.secret_file().path().display()));
    std::fs::write(ca_file, ca.out).expect("the directory is writable");
    json!({"quorate-metrics": {"username": "prometheus", "password": password, "ca.pem": ca_file}})
}

/// Translates an endpoint as the Operator does.
fn scrape_config(number: usize, endpoint: &Value, secrets: &Value, targets: &[String]) -> Value {
    let secret = |selector: &Value| {
        let [name, key] = ["name", "key"].map(|field| selector[field].as_str().expect("a text"));
        &secrets[name][key]
    };
    assert_eq!(endpoint["port"], "admin");
    let mut config = json!({
        "job_name": format!("endpoint-{number}"),
        "static_configs": [{"targets": targets, "labels": {"job": "quorate"}}],
    });
    for (field, value) in endpoint.as_object().expect("a map") {
        let (name, value) = match field.as_str() {
            "port" => continue,
            "path" => ("metrics_path", value.clone()),
            "scheme" | "params" => (field.as_str(), value.clone()),
            "basicAuth" => {
                let [username, password] = ["username", "password"].map(|key| secret(&value[key]));
                ("basic_auth", json!({"username": username, "password": password}))
            }
            "tlsConfig" => {
                let ca_file = secret(&value["ca"]["secret"]);
                ("tls_config", json!({"ca_file": ca_file, "server_name": value["serverName"]}))
            }
            "relabelings" => {
                let text = value.to_string().replace("targetLabel", "target_label");
                ("relabel_configs", serde_json::from_str(&text).expect("JSON"))
            }
            _ => panic!("the test does not know the field {field}"),
        };
        config[name] = value;
    }
    config
}

#[test]
fn the_query_for_autoscalers_has_a_result() {
    if !has_tools() {
        return;
    }
    let (mut pods, scratch) = (Pods::install("shards: 4"), quorate_harness::Scratch::new());
    let secrets = create_secret(&pods, &scratch.path().join("ca.pem"));
    let monitor = "{enabled: true, topicsSecret: quorate-metrics, topicsMatch: '*o*'}";
    assert!(!pods.upgrade(&format!("{{shards: 4, podMonitor: {monitor}}}")));
    let [orders, reports] = ["{shop}orders", "{shop}reports"];
    assert!(
        [orders, reports].iter().all(|it| include_str!("../../../examples/shop/shop/tasks.py").contains(it))
    );
    for topic in [orders, orders, reports, "{shop}orders.dlq", "others", "unmatched"] {
        assert_eq!(pods.exec(1, &format!("PUB {topic} job")).code, Some(0));
    }
    let targets: Vec<_> = (1..=3).map(|pod| instance(&pods.cluster, pod)).collect();
    let jobs = endpoints(&pods.objects).iter().enumerate();
    let jobs: Vec<_> = jobs.map(|(number, it)| scrape_config(number, it, &secrets, &targets)).collect();
    let config = json!({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs});
    let Some(prometheus) = Prometheus::with_config(&config.to_string(), 6) else { return };
    let expect = |query: &str, value: f64| {
        poll(query, || prometheus.query(query).pop().filter(|(_, found)| *found == value));
    };
    expect("sum(up{job='quorate'})", 3.0);
    expect("sum(up{job='quorate-topics'})", 3.0);
    for guide in GUIDES {
        let line = guide.lines().find(|line| line.contains("sum(quorate_group_messages")).expect("the query");
        expect(line.trim().trim_start_matches("query: "), 3.0);
    }
    expect("sum(quorate_topic_messages)", 5.0);
}

#[test]
fn without_a_secret_only_the_open_metrics_are_scraped() {
    if has_tools() {
        assert_eq!(endpoints(&Objects::render("podMonitor: {enabled: true}")), [json!({"port": "admin"})]);
    }
}
