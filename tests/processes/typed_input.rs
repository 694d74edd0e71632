//! Settings and commands as people type them: an ordinary form works as the clean one does, and an
//! ambiguous one is refused with its cause.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_harness::{Cluster, RunOutput, Scratch, bench_client, binary, cli, free_ports, poll, run};
use quorate_protocol::id::{ClusterId, NodeId};
use quorate_server::storage::{DataDir, Founding};

/// A working directory for `quorate-server`, with the home directory `home` in it.
struct Machine(Scratch);

impl Machine {
    fn new() -> Self {
        Self(Scratch::new())
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn server(&self) -> Command {
        let mut command = Command::new(binary());
        command.env_clear().env("HOME", self.path().join("home")).current_dir(self.path());
        command
    }

    /// Prints the settings from `name=value` pairs with `|` between them: as flags, as variables
    /// and in a file.
    fn print_from_each_source(&self, settings: &str) -> [RunOutput; 3] {
        let (mut flags, mut variables, mut file) = (self.server(), self.server(), String::new());
        for (name, value) in settings.split('|').filter_map(|setting| setting.split_once('=')) {
            flags.arg(format!("--{name}={value}"));
            variables.env(format!("QUORATE_{}", name.to_uppercase().replace('-', "_")), value);
            file += &format!("{name} = {value:?}\n");
        }
        [print(&mut flags), print(&mut variables), self.print_file(file.as_bytes())]
    }

    fn print_file(&self, content: &[u8]) -> RunOutput {
        fs::write(self.path().join("node.toml"), content).expect("the directory is writable");
        print(self.server().args(["--config", "node.toml"]))
    }

    /// Starts a node on free ports, and stops it at once.
    fn start(&self, args: &[&str]) -> RunOutput {
        let mut command = self.server();
        for (flag, port) in ["--listen", "--peer-listen", "--admin-listen"].into_iter().zip(free_ports::<3>())
        {
            command.args([flag, &port.to_string()]);
        }
        run(command.args(args).arg("--end-with-stdin"), "")
    }
}

fn print(command: &mut Command) -> RunOutput {
    run(command.arg("--print-config"), "")
}

#[track_caller]
fn assert_refused(output: &RunOutput, cause: &str) {
    let is_one_line = output.err.lines().count() == 1;
    assert!(output.code == Some(2) && is_one_line && output.err.contains(cause), "{cause}: {output:?}");
    assert!(!output.err.contains("hunter2"), "{output:?}");
}

#[test]
fn typed_settings_mean_the_same_in_every_source() {
    let machine = Machine::new();
    let home = machine.path().join("home").display().to_string();
    for (typed, clean) in [
        ("listen=:7411", r#"listen = "0.0.0.0:7411""#),
        ("listen= LOCALHOST:1\r", r#"listen = "127.0.0.1:1""#),
        ("listen=8000", r#"listen = "127.0.0.1:8000""#),
        ("listen=redis://[::1]:1/", r#"listen = "[::1]:1""#),
        ("peer-listen=::1", r#"peer-listen = "[::1]:7412""#),
        ("admin-listen=http://0.0.0.0", r#"admin-listen = "0.0.0.0:7413""#),
        ("listen=:1|advertise=Db", r#"advertise = "Db:1""#),
        ("advertise=quorate://db:2", r#"advertise = "db:2""#),
        ("node-id= 4\r|join=a, b:2 fd00::5,", r#"join = "a:7412,b:2,[fd00::5]:7412""#),
        ("node-id=4|join=\"a:1\"|peer-listen=:2|peer-advertise=d", r#"peer-advertise = "d:2""#),
        ("initial-cluster=2 = b/;\n1=tcp://a:7412,", r#"initial-cluster = "1=a:7412,2=b:7412""#),
        ("initial-cluster=1=A.:07, 2=::1:2", r#"initial-cluster = "1=A.:07,2=::1:2""#),
        ("max-memory=1GiB", "max-memory = 1073741824"),
        ("cache-max-memory=512mb", "cache-max-memory = 536870912"),
        ("store-max-memory=1.5g", "store-max-memory = 1610612736"),
        ("client-max-memory=1.073741824e+09", "client-max-memory = 1073741824"),
        ("scripts=False", r#"scripts = "off""#),
        ("log-format='JSON'\r", r#"log-format = "json""#),
        ("log-level=WARNING", r#"log-level = "warn""#),
        ("store-eviction=allkeys-lru", r#"store-eviction = "lru""#),
        ("allow=Anonymous,", r#"allow = "anonymous""#),
        ("data-dir=~/q", &format!(r#"data-dir = "{home}/q""#)),
        ("data-dir=\"my data\"\r", r#"data-dir = "my data""#),
        ("secret-file=$HOME/s", &format!(r#"secret-file = "{home}/s""#)),
    ] {
        for output in machine.print_from_each_source(typed) {
            assert!(
                output.err.is_empty() && output.out.lines().any(|line| line == clean),
                "{typed}: {output:?}"
            );
        }
    }
}

#[test]
fn ambiguous_settings_are_refused_in_every_source() {
    let machine = Machine::new();
    for (typed, cause) in [
        ("initial-cluster=1=http://host:7412", "leave out the scheme"),
        ("initial-cluster=a:7412,b:7412", "'a:7412' is not ID=HOST:PEERPORT"),
        ("initial-cluster=1=a,2=b|peer-listen=:8000", "write the port of each node"),
        ("node-id=4|join=redis://a:7411", "leave out the scheme"),
        ("node-id=4|join=a 7412", "'7412' has no host"),
        ("advertise=redis://app:hunter2@db:1", "has no host name"),
        ("listen=rediss://app:hunter2@db:1", "leave out the scheme"),
        ("listen=::1:7411", "in brackets"),
        ("max-memory=1,5g", "is not a size"),
        ("store-max-memory=1.000", "is not a size"),
        ("data-dir=~you/q", "only a shell expands '~you'"),
    ] {
        machine.print_from_each_source(typed).iter().for_each(|output| assert_refused(output, cause));
    }
    let spec = "1=http://host:7412";
    assert_refused(&machine.start(&["--initial-cluster", spec]), "leave out the scheme");
    let restore = ["restore", "node.toml", "--node-id=1", "--data-dir=new", "--initial-cluster", spec];
    assert_refused(&run(machine.server().args(restore), ""), "leave out the scheme");
    assert_eq!(fs::read_dir(machine.path()).unwrap().count(), 1, "only the settings file exists");
}

#[test]
fn a_settings_file_may_come_from_any_editor_or_template() {
    let machine = Machine::new();
    let clean = "node-id = 2\ninitial-cluster = '1=a:1,2=b:1'\nscripts = 'off'\nmax-memory = '1g'\n";
    let expected = machine.print_file(clean.as_bytes()).out;
    assert!(expected.contains("peer-advertise = \"b:1\""), "{expected}");
    let windows = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
    for content in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
        clean.replace("'1=a:1,2=b:1'", "['1=a:1', '2=b:1']").replace("'off'", "false").into(),
        clean.replace("'1=a:1,2=b:1'", "{ 1 = 'a:1', 2 = 'b:1' }").replace("'1g'", "1.073741824e+09").into(),
        clean.replace("node-id = 2", "NODE_ID = '2'\njoin = []\nadvertise = ''").into(),
    ] {
        let output = machine.print_file(&content);
        assert_eq!(output.out, expected, "{}: {}", content.escape_ascii(), output.err);
    }
    let joined = machine.print_file(b"node-id = 4\njoin = [\"a:1\", \"b:2\"]");
    assert!(joined.out.contains("join = \"a:1,b:2\""), "{joined:?}");
    for (content, cause) in [
        (&b"\ndatadir = 'x'"[..], "line 2: unknown field `datadir`; did you mean data-dir?"),
        (b"node-id = 1\nnode_id = 2", "line 2: node-id is set twice"),
        (b"[server]\nnode-id = 1", "line 1: unknown field `server`"),
        (b"listen 127.0.0.1:1", "name = \"value\""),
        (b"node-id = 1\ndata-dir =\xc2\xa0'x'", "line 2: the line has a no-break"),
        (b"data-dir\xc2\xa0= 'x'", "special space (U+00A0)"),
        (b"data-dir = 'x'\xe2\x80\xaf", "special space (U+202F)"),
        (b"# a\xc2\xa0comment\ndata-dir = x", "name = \"value\""),
        (b"data-dir = ['a', 'b']", "data-dir takes one value"),
        (b"secret-file = ''", "--secret-file"),
        (b"data-dir = ''", "--data-dir"),
        (b"# gr\xfcn", "not in UTF-8"),
    ] {
        assert_refused(&machine.print_file(content), cause);
    }
}

#[test]
fn empty_variables_are_unset_and_misspelt_ones_are_reported() {
    let machine = Machine::new();
    let blank = ["JOIN", "CONFIG", "NODE_ID", "LISTEN", "DATA_DIR", "INITIAL_CLUSTER", "SCRIPTS", "TLS_CERT"];
    let mut command = machine.server();
    command.envs(blank.map(|name| (format!("QUORATE_{name}"), ""))).env("QUORATE_MAX_MEMORY", "\r");
    command.env("QUORATE_SERVICE_HOST", "10.0.0.1").env("QUORATE_PEERS_SERVICE_PORT_PEER", "7412");
    command.envs(["QUORATE_PORT", "QUORATE_PORT_7411_TCP"].map(|name| (name, "tcp://10.0.0.1:7411")));
    let output = print(command.env("QUORATE_SERVER", "db"));
    assert_eq!(output.out, print(&mut machine.server()).out);
    assert!(
        output.err.lines().count() == 1 && output.err.contains("QUORATE_DATA_DIR is empty"),
        "{}",
        output.err
    );

    let warning = "the variable QUORATE_DATADIR is unknown and has no effect; did you mean QUORATE_DATA_DIR?";
    let output = print(machine.server().env("QUORATE_DATADIR", "hunter2"));
    assert_eq!((output.code, output.err), (Some(0), format!("quorate-server: warning: {warning}\n")));
    let cluster = Cluster::plan(1);
    let output = run(cluster.command(1).env("QUORATE_DATADIR", "x").arg("--end-with-stdin"), "");
    assert!(output.err.contains(&format!(" WARN {warning}")), "{output:?}");
}

#[test]
fn data_under_a_literal_tilde_stays_in_use() {
    let machine = Machine::new();
    assert_eq!(machine.start(&["--data-dir", "./~/old"]).code, Some(0));
    let output = machine.start(&["--data-dir", "~/old"]);
    assert!(output.code == Some(0) && output.err.contains("is taken literally"), "{output:?}");
    assert!(!machine.path().join("home").exists());

    assert_eq!(machine.start(&["--data-dir", "~/new"]).code, Some(0));
    assert!(machine.path().join("home/new/meta").exists() && !machine.path().join("~/new").exists());
    assert_eq!(run(machine.server().args(["check", "~/new"]), "").code, Some(0));
}

#[test]
fn a_directory_that_was_founded_with_a_url_still_starts() {
    let machine = Machine::new();
    // No name can be resolved from such an address, so the node connects to nothing.
    let addresses = free_ports::<2>().map(|port| format!("http://127.0.0.1:{port}"));
    for count in [1, 2] {
        let founders: Vec<_> = (1..).map(NodeId).zip(addresses.clone()).take(count).collect();
        let spec: Vec<_> = founders.iter().map(|(id, address)| format!("{}={address}", id.0)).collect();
        let dir = format!("data{count}");
        let founding = Founding { cluster: ClusterId(7), node: NodeId(1), shards: 1, founders, life: 0 };
        drop(DataDir::open(&machine.path().join(&dir), &founding).unwrap());
        let output =
            machine.start(&["--data-dir", &dir, "--initial-cluster", &spec.join(","), "--advertise=:1"]);
        assert_eq!(
            (output.code, output.err.matches("only because it has data").count()),
            (Some(0), 2),
            "{output:?}"
        );
    }
}

#[test]
fn bench_client_reads_the_same_forms() {
    let cluster = Cluster::start(1);
    let bench = |words: &str, servers: &str| {
        let mut command = Command::new(bench_client());
        command.args(words.split(' ')).args(["--servers", servers]).env("QUORATE_SERVER_BINARY", "");
        run(command.args(["--pids", &format!("{}\n", cluster.pid(1))]), "")
    };
    let words =
        "mix --reads 80% --keys 1_0 --value-size 1KiB --seconds 200ms --warmup 0s --runs 1 --protocol RESP";
    let output = bench(words, &format!("redis://{0}/, {0},", cluster.address(1)));
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_refused(&bench("set", &format!("http://{}", cluster.address(1))), "leave out the scheme");
}

#[test]
fn a_unix_time_in_the_wrong_unit_is_logged_once_by_the_node_of_the_client() {
    let cluster = Cluster::start(3);
    cluster.resp_client(1).ask(["PEXPIREAT", "k", "1"]);
    for _ in 0..2 {
        cluster.resp_client(2).ask(["SET", "k", "v", "PXAT", "1893456000"]);
        cluster.resp_client(3).ask(["EXPIREAT", "k", "1893456000000"]);
    }
    for (id, text) in [(2, "Is it in seconds? PXAT"), (3, "EXPIREAT take seconds")] {
        poll(text, || cluster.log(id).contains(text).then_some(()));
        assert_eq!(cluster.log(id).matches("at most once a minute").count(), 1, "{}", cluster.log(id));
    }
    assert!(!cluster.log(1).contains("at most once a minute"), "{}", cluster.log(1));
}

#[test]
fn files_may_have_any_line_end_and_utf_16() {
    let forms = |text: &str| -> [Vec<u8>; 5] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = |bytes: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(bytes).collect();
        let [cr, joined] = ["\r", "\r\n\u{feff}"].map(|end| text.replace('\n', end).into_bytes());
        [text.into(), cr, joined, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
    };
    let machine = Machine::new();
    for form in forms("# The settings\nshards = 7\nlog-level = 'warn'\n") {
        let output = machine.print_file(&form);
        assert!(output.out.contains("shards = 7\n") && output.out.contains("\"warn\""), "{output:?}");
    }
    for form in forms("# The settings\n\nport = 1\n") {
        assert!(machine.print_file(&form).err.contains("line 3: unknown field"));
    }
    let (path, lines) = (machine.path().join("secret"), format!("{}\n{}\n", "1".repeat(64), "2".repeat(64)));
    let expected = quorate_security::Secret::parse(&lines).unwrap().client_ca_pem();
    for form in forms(&lines) {
        fs::write(&path, form).unwrap();
        assert_eq!(run(Command::new(cli()).args(["secret", "ca"]).arg(&path), "").out, expected);
    }
}

#[test]
fn a_ca_file_may_be_saved_by_windows() {
    let (cluster, machine) = (Cluster::start_secured(1), Machine::new());
    let pem = cluster.secret_file().secret().client_ca_pem().replace('\n', "\r\n");
    let ping = |bytes: Vec<u8>| {
        let path = machine.path().join("ca.pem");
        fs::write(&path, bytes).unwrap();
        let server = cluster.address(1).to_string();
        run(Command::new(cli()).args(["--server", &server, "--ca-file"]).arg(&path).arg("ready"), "")
    };
    let marked = format!("\u{feff}{pem}");
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    for bytes in [marked.clone().into(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes)] {
        let output = ping(bytes);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    let output = ping(utf16(&pem, u16::to_le_bytes));
    assert!(output.err.contains("UTF-16 without a mark; save it as UTF-8"), "{output:?}");
}
