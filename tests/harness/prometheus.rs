//! A real Prometheus with the configuration and the alert rules of `deploy/monitoring`.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::external_programs::is_installed;
use crate::inline_client::connect;
use crate::ports::free_ports;
use crate::real_cluster::Cluster;
use crate::scratch::Scratch;
use crate::wait::poll;

/// The labels of a series or of an alert.
pub type Labels = BTreeMap<String, String>;

/// Returns the path of a file in `deploy/monitoring`.
#[must_use]
pub fn monitoring_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/monitoring").join(name)
}

/// Returns the body of the response to a GET on loopback, or `None` if the connection fails.
#[must_use]
pub fn http_get(port: u16, path: &str) -> Option<String> {
    let mut stream = connect((Ipv4Addr::LOCALHOST, port).into())?;
    // The response to HTTP/1.0 has no chunks.
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response.split_once("\r\n\r\n")?.1.to_owned())
}

/// Returns the label `instance` of a node.
#[must_use]
pub fn instance(cluster: &Cluster, node: usize) -> String {
    format!("127.0.0.1:{}", cluster.admin_port(node))
}

/// A Prometheus that ends when the value is dropped.
#[derive(Debug)]
pub struct Prometheus {
    child: Child,
    port: u16,
    _scratch: Scratch,
}

impl Prometheus {
    /// Starts a Prometheus that scrapes all nodes of these clusters each `interval_s` seconds, and
    /// waits until it has tried each node. Returns `None` if it is not installed.
    ///
    /// # Panics
    /// If it is not installed and `CI` is set, or does not start.
    #[must_use]
    pub fn start(clusters: &[&Cluster], interval_s: u32) -> Option<Self> {
        let nodes =
            clusters.iter().flat_map(|cluster| (1..=cluster.size()).map(|node| instance(cluster, node)));
        let nodes: Vec<_> = nodes.collect();
        let example = std::fs::read_to_string(monitoring_file("prometheus.yml")).expect("the example exists");
        let config = example
            .replace(r#"["node1:7413", "node2:7413", "node3:7413"]"#, &format!("{nodes:?}"))
            .replace("scrape_interval: 10s", &format!("scrape_interval: {interval_s}s"))
            .replace("- alerts.yml", &format!("- {:?}", monitoring_file("alerts.yml")));
        assert!(!config.contains("node1"), "only the nodes of the test may be scraped: {config}");
        Self::with_config(&config, nodes.len() * config.matches("job_name").count())
    }

    /// Like `start`, with any configuration. It waits until it has tried so many targets.
    ///
    /// # Panics
    /// As `start`.
    #[must_use]
    pub fn with_config(config: &str, targets: usize) -> Option<Self> {
        if !is_installed("prometheus", Command::new("prometheus").arg("--version")) {
            return None;
        }
        let (scratch, [port]) = (Scratch::new(), free_ports());
        std::fs::write(scratch.path().join("prometheus.yml"), config).expect("the directory is writable");
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}")).current_dir(scratch.path());
        let child = command.stdout(Stdio::null()).spawn().expect("Prometheus starts");
        let this = Self { child, port, _scratch: scratch };
        poll("a ready Prometheus", || http_get(port, "/-/ready").filter(|text| text.contains("is Ready")));
        poll("a scrape of each target", || (this.query("up").len() == targets).then_some(()));
        Some(this)
    }

    /// Returns `data` of the response to a route below `/api/v1/`.
    ///
    /// # Panics
    /// If Prometheus reports an error.
    #[must_use]
    pub fn api(&self, route: &str) -> Value {
        let text = http_get(self.port, &format!("/api/v1/{route}")).expect("Prometheus replies");
        let mut response: Value = serde_json::from_str(&text).expect("the response is JSON");
        assert_eq!(response["status"], "success", "{text}");
        response["data"].take()
    }

    /// Returns the present series of an expression, each with its value.
    ///
    /// # Panics
    /// If the expression is invalid.
    #[must_use]
    pub fn query(&self, expression: &str) -> Vec<(Labels, f64)> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let data = self.api(&format!("query?query={encoded}"));
        let sample = |series: &Value| {
            let labels = serde_json::from_value(series["metric"].clone()).ok()?;
            Some((labels, series["value"][1].as_str()?.parse().ok()?))
        };
        let all = data["result"].as_array().into_iter().flatten();
        all.map(|series| sample(series).expect("labels and a number")).collect()
    }

    /// Returns the alerts that fire. Their labels include `alertname`, and the annotation
    /// `summary`.
    ///
    /// # Panics
    /// If Prometheus does not reply.
    #[must_use]
    pub fn firing(&self) -> Vec<Labels> {
        let data = self.api("alerts");
        let alerts = data["alerts"].as_array().into_iter().flatten();
        let labels = |alert: &Value| {
            let mut labels = alert["labels"].clone();
            labels["summary"] = alert["annotations"]["summary"].clone();
            serde_json::from_value(labels).expect("labels are text")
        };
        alerts.filter(|alert| alert["state"] == "firing").map(labels).collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
