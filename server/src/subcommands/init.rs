//! `quorate-server init`: writes the secret and the settings of a new cluster, and says what to do
//! with them.
//!
//! Invariants:
//! - No file is replaced. After a failure, no new file is left.
//! - The settings name no path of this machine, so the files work wherever they are copied to.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_protocol::limits::REPLICAS;
use quorate_protocol::placement::Zone;
use quorate_security::{Secret, input};

use super::flags::InitFlags;
use super::node_address::{NodeAddress, Port};

const SECRET_FILE: &str = "secret";
const CA_FILE: &str = "ca.pem";

struct NewFile {
    name: String,
    mode: u32,
    text: String,
}

/// Writes the files and prints the next commands.
///
/// # Errors
/// Returns one line that says what to do.
pub fn run(flags: &InitFlags) -> Result<(), String> {
    let nodes = NodeAddress::parse_list(&flags.nodes)?;
    let zones = flags.zones.as_deref().map_or(Ok(Vec::new()), |list| parse_zones(list, nodes.len()))?;
    let secret = Secret::generate();
    let mut files = vec![
        NewFile { name: SECRET_FILE.into(), mode: 0o600, text: secret.to_file_text() },
        NewFile { name: CA_FILE.into(), mode: 0o644, text: secret.client_ca_pem() },
    ];
    for (id, node) in (1..).zip(&nodes) {
        files.push(NewFile {
            name: settings_name(id),
            mode: 0o644,
            text: settings(id, node, zones.get(id - 1), &nodes, flags.shards),
        });
    }
    let mut paths = files.iter().map(|file| flags.dir.join(&file.name));
    if let Some(taken) = paths.find(|path| path.symlink_metadata().is_ok()) {
        return Err(format!(
            "{} exists, and init replaces nothing; choose another directory",
            taken.display()
        ));
    }
    let mut created = Vec::new();
    if let Err(error) = write_all(&flags.dir, &files, &mut created) {
        for path in &created {
            _ = fs::remove_file(path);
        }
        return Err(format!("cannot write to {}: {error}; choose another directory", flags.dir.display()));
    }
    let mut text = next_steps(&flags.dir, &nodes);
    if (1..REPLICAS).contains(&BTreeSet::from_iter(zones).len()) {
        text.push_str("\nWith fewer than three zones, the loss of a zone can stop the cluster.\n");
    }
    // The error is ignored: it only means that the program that reads the output has closed the
    // pipe.
    let _ = io::stdout().lock().write_all(text.as_bytes());
    Ok(())
}

fn parse_zones(list: &str, node_count: usize) -> Result<Vec<Zone>, String> {
    let parse = |name: &str| {
        Zone::parse(name.as_bytes())
            .map_err(|why| format!("--zones: {} is not allowed; {why}", input::quoted(name)))
    };
    let zones = input::list(list).map(parse).collect::<Result<Vec<_>, _>>()?;
    if zones.len() != node_count {
        return Err(format!(
            "--nodes has {node_count} entries, but --zones has {}; give the zone of each node, as in a,b,c,a,b,c",
            zones.len()
        ));
    }
    Ok(zones)
}

fn write_all(dir: &Path, files: &[NewFile], created: &mut Vec<PathBuf>) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for NewFile { name, mode, text } in files {
        let path = dir.join(name);
        let mut file = File::options().write(true).create_new(true).mode(*mode).open(&path)?;
        created.push(path);
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
    }
    File::open(dir)?.sync_all()
}

fn settings_name(id: usize) -> String {
    format!("node{id}.toml")
}

fn settings(
    id: usize,
    node: &NodeAddress,
    zone: Option<&Zone>,
    all: &[NodeAddress],
    shards: Option<u16>,
) -> String {
    let founders = (1..).zip(all).map(|(id, node)| format!("{id}={}", node.advertised(Port::Peer)));
    let founders = founders.collect::<Vec<_>>().join(",");
    let [listen, peer_listen, admin_listen] =
        [Port::Client, Port::Peer, Port::Admin].map(|port| node.listen(port));
    let (host, advertise) = (&node.host, node.advertised(Port::Client));
    let zone = zone.map(|zone| format!("zone = \"{zone}\"\n")).unwrap_or_default();
    let shards = shards.map(|shards| format!("shards = {shards}\n")).unwrap_or_default();
    format!(
        r#"# The settings of node {id}, on {host}. `quorate-server --help` lists all settings.
node-id = {id}
{zone}
# The path starts at the directory of this file.
secret-file = "{SECRET_FILE}"
# The node looks for it in the working directory, and then beside this file.
data-dir = "node{id}-data"

listen = "{listen}"
peer-listen = "{peer_listen}"
advertise = "{advertise}"
# Health checks and metrics have no TLS and no login. Open this port only to a network that you trust.
admin-listen = "{admin_listen}"

# The same on all nodes, and at every start.
initial-cluster = "{founders}"
{shards}"#
    )
}

fn next_steps(dir: &Path, nodes: &[NodeAddress]) -> String {
    let (dir, first) = (dir.display(), &nodes[0]);
    let (host, port) = (&first.host, first.port(Port::Client));
    let place = match first.loopback() {
        Some(_) => format!("Start each node in {dir}, in a terminal of its own."),
        None => format!(
            "Copy `{SECRET_FILE}` and the node's settings into one directory on each machine (scp -p keeps the \
             secret private),\nand start the node there."
        ),
    };
    let start = |(id, node): (usize, &NodeAddress)| {
        let start = format!("  quorate-server --config {}", settings_name(id));
        let create = if nodes.len() == 1 {
            format!("{start} --create-cluster    # only once\n")
        } else {
            String::new()
        };
        format!("{create}{start}    # on {}\n", node.host)
    };
    let starts: String = (1..).zip(nodes).map(start).collect();
    let servers = nodes.iter().map(|node| node.advertised(Port::Client)).collect::<Vec<_>>().join(",");
    // A shell takes the brackets of an IPv6 address for a pattern.
    let servers = if servers.contains('[') { format!("'{servers}'") } else { servers };
    format!(
        "Wrote these files to {dir}:\n\n  \
         {SECRET_FILE:<12}gives all rights; only for nodes and administrators\n  \
         {CA_FILE:<12}lets clients verify the nodes; it is public\n  \
         {:<12}the settings of node N\n\n\
         {place} The cluster forms when all nodes run.\n\n\
         {starts}\n\
         Then, in {dir}, look at the cluster, create a user for an application, or connect as root:\n\n  \
         quorate --server {servers} --secret-file {SECRET_FILE} status\n  \
         quorate --server {servers} --secret-file {SECRET_FILE} user add app --prefix app:\n  \
         REDISCLI_AUTH=$(quorate secret password {SECRET_FILE}) redis-cli -h {host} -p {port} --tls --cacert \
         {CA_FILE} --user root\n",
        "nodeN.toml"
    )
}
