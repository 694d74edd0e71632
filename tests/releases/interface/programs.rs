//! Sends the probes that are shell lines or HTTP requests.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use quorate_harness::{Cluster, RunOutput, Scratch, free_ports, run};

use super::node::start_node;
use super::shapes::{Value, line_shape};
use super::transcript::{Outcome, Probe};

/// A node, and a working directory for the programs.
pub(super) struct Shell {
    node: Cluster,
    directory: Scratch,
    /// The search path, which begins with the directory of the programs.
    path: OsString,
}

impl Shell {
    pub(super) fn start(programs: &Path) -> Self {
        let system = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths([programs.to_owned()].into_iter().chain(env::split_paths(&system)));
        Self { node: start_node(programs), directory: Scratch::new(), path: path.expect("a search path") }
    }

    fn sh(&self, line: &str) -> RunOutput {
        let mut sh = Command::new("sh");
        sh.args(["-c", line]).current_dir(self.directory.path()).env_clear().env("PATH", &self.path);
        sh.env("NODE", self.node.address(1).to_string());
        run(sh.env("UNUSED", format!("127.0.0.1:{}", free_ports::<1>()[0])), "")
    }

    pub(super) fn run(&self, probe: &Probe) -> Outcome {
        if probe.directive("settings").is_some() {
            return self.settings(probe.request());
        }
        let output = self.sh(probe.request());
        let code = output.code.map_or("by a signal".to_owned(), |code| code.to_string());
        let mut facts = vec![format!("exit {code}")];
        if let Some(program) = probe.request().strip_suffix(" --help") {
            facts.extend(self.help_facts(program, &output.out));
        } else if probe.request().ends_with("--print-config") {
            facts.extend(output.out.lines().map(str::to_owned));
        } else if let [word] = output.out.split_whitespace().collect::<Vec<_>>()[..]
            && json_facts(word).is_empty()
        {
            facts.push(format!("stdout {}", line_shape(word)));
        }
        facts.extend(json_facts(&output.out).iter().map(|fact| format!("stdout JSON {fact}")));
        facts.extend(json_facts(&output.err).iter().map(|fact| format!("stderr JSON {fact}")));
        Outcome { facts, failure: Some(code).filter(|code| code != "0") }
    }

    /// Gives settings to the server as flags, as variables and in a file. The facts are the values
    /// that `--print-config` shows for them.
    fn settings(&self, settings: &str) -> Outcome {
        let pairs: Vec<(&str, &str)> =
            settings.split(", ").map(|setting| setting.split_once(" = ").expect("name = value")).collect();
        let all = |form: fn(&str, &str) -> String| -> String {
            pairs.iter().map(|(name, value)| form(name, value)).collect()
        };
        let flags = all(|name, value| format!(" --{name} {value}"));
        let variables =
            all(|name, value| format!("QUORATE_{}={value} ", name.to_uppercase().replace('-', "_")));
        let file = all(|name, value| format!("{name} = {value}\n"));
        fs::write(self.directory.path().join("settings.toml"), file).expect("the directory is writable");
        let mut outcome = Outcome::default();
        for (source, line) in [
            ("flag", format!("quorate-server{flags}")),
            ("variable", format!("{variables}quorate-server")),
            ("file", "quorate-server --config settings.toml".to_owned()),
        ] {
            let output = self.sh(&format!("{line} --print-config"));
            let is_given = |line: &&str| pairs.iter().any(|(name, _)| line.starts_with(&format!("{name} =")));
            outcome.facts.extend(output.out.lines().filter(is_given).map(|line| format!("{source} {line}")));
            outcome.failure = outcome.failure.or((output.code != Some(0)).then_some(output.err));
        }
        outcome
    }

    /// Returns the flags, variables, defaults, values and exit codes in a help text, and in the
    /// help texts of all subcommands.
    fn help_facts(&self, program: &str, help: &str) -> Vec<String> {
        let mut facts = Vec::new();
        let (mut section, mut subject) = ("", String::new());
        for line in help.lines().filter(|line| !line.trim().is_empty()) {
            let indent = line.len() - line.trim_start().len();
            // The columns of a line are separated by at least two spaces.
            let head = line.trim().split("  ").next().unwrap_or_default();
            if indent == 0 {
                section = line;
            } else if section == "Commands:" && indent == 2 && head != "help" {
                let subcommand = format!("{program} {head}");
                facts.extend(self.help_facts(&subcommand, &self.sh(&format!("{subcommand} --help")).out));
                facts.push(subcommand);
            } else if indent <= 6 && head.starts_with('-') {
                let names = head.split([' ', ',']).filter(|word| word.starts_with('-'));
                for name in names {
                    subject = format!("{program} {name}");
                    facts.push(subject.clone() + if head.contains('<') { " VALUE" } else { "" });
                }
            } else if indent == 2 && section == "Arguments:" {
                subject = format!("{program} ARGUMENT");
            }
            facts.extend(details(line).iter().map(|detail| format!("{subject} {detail}")));
            if let Some(codes) = line.strip_prefix("Exit codes: ") {
                let codes = codes.split(' ').filter(|word| word.parse::<u8>().is_ok());
                facts.extend(codes.map(|code| format!("{program} may exit with {code}")));
            }
        }
        facts
    }

    /// Sends an HTTP request, such as `GET /livez`, to the admin port.
    pub(super) fn request(&self, probe: &Probe) -> Outcome {
        let host = probe.directive("host").unwrap_or("node");
        let response = self.node.http_with_host(1, host, probe.request()).expect("the node replies");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
        let status = head.split(' ').nth(1).expect("a status");
        let mut facts = vec![format!("status {status}")];
        facts.extend(head.lines().filter(|line| line.starts_with("content-type")).map(str::to_owned));
        for line in body.lines().filter(|line| status == "200" && !line.starts_with("# HELP")) {
            // The value of a metric, and a reason behind a colon, change between runs.
            let sample = line.rsplit_once(' ').filter(|(_, value)| value.parse::<f64>().is_ok());
            let name = sample.or(line.split_once(':')).map_or(line, |(name, _)| name);
            // So do the values of some labels: the version, the cluster, and the test's commands.
            let varies = ["_info{", "{cluster_id=", "{command="].iter().any(|part| name.contains(part));
            let step = if varies { 2 } else { 1 };
            facts.push(format!("body {}", name.split('"').step_by(step).collect::<Vec<_>>().join("\"")));
        }
        Outcome { facts, failure: (status != "200").then(|| status.to_owned()) }
    }
}

/// Returns what a line of a help text says about a variable, a default, or the possible values.
fn details(line: &str) -> Vec<String> {
    let bracketed = |label: &str| line.split_once(&format!("[{label}: "))?.1.split(']').next();
    let mut details = Vec::new();
    details
        .extend(bracketed("env").and_then(|env| env.split('=').next()).map(|name| format!("reads {name}")));
    let default = bracketed("default").filter(|default| !default.is_empty() && !default.contains(' '));
    details.extend(default.map(|default| format!("defaults to {default}")));
    let listed = line.trim().strip_prefix("- ").and_then(|item| item.split(':').next());
    let values = bracketed("possible values").or(listed).into_iter().flat_map(|values| values.split(", "));
    details.extend(values.map(|value| format!("accepts {value}")));
    details
}

/// Returns the facts of the JSON values with which a text begins.
fn json_facts(text: &str) -> Vec<String> {
    let values = serde_json::Deserializer::from_str(text).into_iter::<serde_json::Value>();
    values.map_while(Result::ok).flat_map(|json| Value::from(&json).facts(true)).collect()
}
