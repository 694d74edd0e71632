//! Runs servers in callgrind, and collects their profiles.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_harness::resp::RespClient;
use quorate_harness::{Cluster, Scratch, free_ports, poll};

use super::profile::Profile;
use super::stages::{Costs, StageMap};

struct Redis(Child);

impl Drop for Redis {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(super) struct Servers {
    pub(super) program: PathBuf,
    pub(super) address: SocketAddr,
    /// The role and the ID of each counted process.
    roles: Vec<(&'static str, u32)>,
    dumps: usize,
    cluster: Option<Cluster>,
    redis: Option<Redis>,
    scratch: Scratch,
}

fn callgrind(program: &Path, scratch: &Scratch) -> Command {
    assert!(Command::new("valgrind").arg("--version").output().is_ok(), "install valgrind");
    let mut command = Command::new("valgrind");
    command.args(["--quiet", "--tool=callgrind", "--fair-sched=yes", "--dump-instr=yes", "--dump-line=no"]);
    // Without their hashes, all instances of a generic function would count as one.
    command.args(["--compress-pos=no", "--compress-strings=no", "--demangle=no"]);
    command.arg(format!("--callgrind-out-file={}/%p", scratch.path().display()));
    // Otherwise libc copies and fills with `rep`, which counts as one instruction for each byte.
    let thresholds = ["movsb", "stosb"].map(|name| format!("glibc.cpu.x86_rep_{name}_threshold=0x40000000"));
    command.env("GLIBC_TUNABLES", thresholds.join(":"));
    command.arg(pipes_flag(scratch)).arg(program);
    command
}

fn pipes_flag(scratch: &Scratch) -> String {
    format!("--vgdb-prefix={}/pipe", scratch.path().display())
}

impl Servers {
    pub(super) fn quorate(program: &Path, nodes: usize) -> Self {
        let program = program.canonicalize().unwrap_or_else(|why| panic!("{}: {why}", program.display()));
        let (scratch, mut cluster) = (Scratch::new(), Cluster::plan(nodes));
        (1..=nodes).for_each(|node| cluster.set_program(node, &program));
        // In callgrind, a turn takes fifty times as long. `set_program` would reset this.
        cluster.election_timeout = Some("3s");
        for node in 1..=nodes {
            let mut command = callgrind(&program, &scratch);
            command.args(cluster.command(node).get_args());
            cluster.spawn_with(node, command);
        }
        (1..=nodes).for_each(|node| cluster.wait_ready(node));
        let leader = cluster.leader(1);
        let mut roles = vec![(if nodes == 1 { "one node" } else { "leader" }, cluster.pid(leader))];
        roles.extend((nodes > 1).then(|| ("follower", cluster.pid(leader % nodes + 1))));
        Self {
            program,
            address: cluster.address(leader),
            roles,
            dumps: 0,
            cluster: Some(cluster),
            redis: None,
            scratch,
        }
    }

    pub(super) fn redis() -> Self {
        let (program, scratch, [port]) = (PathBuf::from("redis-server"), Scratch::new(), free_ports());
        let mut command = callgrind(&program, &scratch);
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--dir"]).arg(scratch.path());
        let redis = Redis(command.stdout(Stdio::null()).spawn().expect("valgrind starts"));
        let (address, roles) = (([127, 0, 0, 1], port).into(), vec![("one node", redis.0.id())]);
        poll("redis-server", || {
            RespClient::try_new(address)?.try_ask(["PING"]).filter(|it| it.text() == "PONG")
        });
        Self { program, address, roles, dumps: 0, cluster: None, redis: Some(redis), scratch }
    }

    pub(super) fn is_redis(&self) -> bool {
        self.redis.is_some()
    }

    /// Writes the counts since the last call, and returns their index in `costs`.
    pub(super) fn dump(&mut self) -> usize {
        for (_, pid) in &self.roles {
            let output = Command::new("vgdb")
                .args([&pipes_flag(&self.scratch), &format!("--pid={pid}"), "dump"])
                .output();
            assert!(output.as_ref().is_ok_and(|it| it.status.success()), "vgdb has failed: {output:?}");
        }
        self.dumps += 1;
        self.dumps - 1
    }

    /// Stops the servers, and returns the costs in each dump of each role.
    pub(super) fn costs(&mut self) -> Vec<(&'static str, Vec<Costs>)> {
        if let Some(cluster) = self.cluster.take() {
            assert_eq!(
                cluster.address(cluster.leader(1)),
                self.address,
                "the leader has changed; count again"
            );
        }
        self.redis = None;
        let of_role = |&(role, pid)| {
            let read = |dump| {
                let text = std::fs::read_to_string(self.scratch.path().join(format!("{pid}.{dump}")));
                Profile::parse(
                    &text.expect("callgrind has written the dump"),
                    &self.program.to_string_lossy(),
                )
            };
            let profiles = Vec::from_iter((1..=self.dumps).map(read));
            // The first dump has the start, with much code that no operation uses.
            let stages = StageMap::new(&self.program, &profiles[1..]);
            (role, profiles.iter().map(|profile| stages.costs(profile)).collect())
        };
        self.roles.iter().map(of_role).collect()
    }
}
