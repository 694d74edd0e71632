//! Tests how a node starts. If the node cannot start, it prints one line that tells the user what
//! to do. The tests also check the order of precedence of flags, environment variables and the
//! configuration file.

use std::fs;
use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_harness::{Client, Cluster, RunOutput, Scratch, binary, free_ports, poll, run};
use quorate_protocol::limits::{ADMIN_CONNECTIONS_MAX, PEER_CONNECTIONS_MAX};

/// Returns the command that starts a single node. The node can start unless a test damages its
/// directory or changes its settings.
fn node(data: &Path) -> Command {
    let [client, peer, admin] = free_ports();
    let mut command = Command::new(binary());
    for (flag, port) in [("--listen", client), ("--peer-listen", peer), ("--admin-listen", admin)] {
        command.args([flag, &format!("127.0.0.1:{port}")]);
    }
    command.args(["--initial-cluster", &format!("1=127.0.0.1:{}", 7412)]);
    // With this option, a node ends when its standard input ends. So a node that starts by mistake
    // does not continue to run.
    command.arg("--end-with-stdin").arg("--data-dir").arg(data);
    command
}

/// Checks that the process has failed, and that it printed a single line with all these words.
fn check_error(output: &RunOutput, words: &[&str]) {
    let RunOutput { code, out, err } = output;
    assert!(code.is_some_and(|code| code != 0), "exit code {code:?}: {err}");
    assert_eq!(err.trim_end().lines().count(), 1, "the error must be one line: {err}");
    assert!(out.is_empty(), "standard output must be empty: {out}");
    assert!(err.starts_with("quorate-server: ") && !err.contains("panicked"), "{err}");
    for word in words {
        assert!(err.contains(word), "'{word}' is missing: {err}");
    }
}

/// Starts a node with a new data directory, and stops it.
fn start_new(data: &Path) {
    let output = run(&mut node(data), "");
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert!(
        output.err.contains("node 1 starts (boot 1)") && output.err.contains("node 1 stops"),
        "{}",
        output.err
    );
}

#[test]
fn a_port_that_is_in_use_is_named() {
    let cluster = Cluster::start(1);
    let scratch = Scratch::new();
    let port = cluster.port(1);
    let mut command = Command::new(binary());
    let [peer, admin] = free_ports();
    command.args(["--listen", &format!("127.0.0.1:{port}"), "--peer-listen", &format!("127.0.0.1:{peer}")]);
    command.args(["--admin-listen", &format!("127.0.0.1:{admin}")]);
    command.arg("--data-dir").arg(scratch.path().join("d"));
    let output = run(&mut command, "");
    check_error(&output, &[&format!("port {port} is taken"), "--listen"]);
    assert!(!scratch.path().join("d").exists(), "a node without ports must not create a directory");
}

/// If the cluster does not accept a new node, the node removes all directories that it has created,
/// and no others.
#[test]
fn a_rejected_join_leaves_no_directory_behind() {
    let cluster = Cluster::start(1);
    let scratch = Scratch::new();
    let (outer, inner) = (scratch.path().join("outer"), scratch.path().join("outer/d"));
    let join = || {
        let [client, peer, admin] = free_ports();
        let mut command = Command::new(binary());
        for (flag, port) in [("--listen", client), ("--peer-listen", peer), ("--admin-listen", admin)] {
            command.args([flag, &format!("127.0.0.1:{port}")]);
        }
        command.args(["--node-id", "1", "--join", &cluster.peer_address(1).to_string()]);
        run(command.arg("--end-with-stdin").arg("--data-dir").arg(&inner), "")
    };
    check_error(&join(), &["--join", "this is node 1; choose another --node-id"]);
    assert!(!outer.exists(), "the node must remove the directories that it created");
    fs::create_dir(&outer).expect("the directory can be created");
    check_error(&join(), &["--join", "this is node 1; choose another --node-id"]);
    assert!(outer.exists() && !inner.exists(), "the node must remove only the directory that it created");
}

#[test]
fn a_data_directory_in_use_is_not_changed() {
    let cluster = Cluster::start(1);
    let output = run(&mut node(&cluster.data_dir(1)), "");
    check_error(&output, &["is in use by process", "--data-dir"]);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK", "the running node must continue");
}

#[test]
fn a_data_directory_of_another_node_or_cluster_is_rejected() {
    let scratch = Scratch::new();
    let data = scratch.path().join("d");
    start_new(&data);
    let start_as = |spec: &str, id: &str| {
        let [client, peer, admin] = free_ports();
        let mut command = Command::new(binary());
        command.args(["--node-id", id, "--initial-cluster", spec]).arg("--data-dir").arg(&data);
        for (flag, port) in [("--listen", client), ("--peer-listen", peer), ("--admin-listen", admin)] {
            command.args([flag, &format!("127.0.0.1:{port}")]);
        }
        run(&mut command, "")
    };
    check_error(&start_as("2=127.0.0.1:7412", "2"), &["belongs to node 1, not to node 2", "--node-id"]);
    let output = start_as("1=127.0.0.1:7412,2=127.0.0.1:7422", "1");
    check_error(&output, &["was founded as a single node", "without --initial-cluster"]);
}

#[test]
fn a_directory_with_other_files_is_no_data_directory() {
    let scratch = Scratch::new();
    let home = scratch.path().join("home");
    fs::create_dir(&home).expect("the directory can be created");
    fs::write(home.join("letter.txt"), "dear").expect("the file is writable");
    check_error(&run(&mut node(&home), ""), &["holds letter.txt", "--data-dir"]);
    let cluster = Cluster::start(1);
    let mut joins = Command::new(binary());
    joins
        .args(["--node-id", "2", "--join", &cluster.peer_address(1).to_string()])
        .arg("--data-dir")
        .arg(&home);
    for (flag, port) in ["--listen", "--peer-listen", "--admin-listen"].into_iter().zip(free_ports::<3>()) {
        joins.args([flag, &format!("127.0.0.1:{port}")]);
    }
    check_error(&run(&mut joins, ""), &["holds letter.txt", "--data-dir"]);
    assert!(!cluster.client(1).ask_all("MEMBERS").contains("node: 2"), "the node must not have joined");
    let left: Vec<_> = fs::read_dir(&home).expect("the directory is readable").collect();
    assert_eq!(left.len(), 1, "the node must create no files there: {left:?}");
    // The root directory of a file system may contain `lost+found`. A node must accept such a
    // directory as empty.
    fs::remove_file(home.join("letter.txt")).expect("the file can be removed");
    fs::create_dir(home.join("lost+found")).expect("the directory can be created");
    start_new(&home);
    fs::write(home.join("letter.txt"), "dear").expect("the file is writable");
    start_existing(&home);
}

#[test]
fn an_unusable_data_directory_is_named() {
    let scratch = Scratch::new();
    let file = scratch.path().join("file");
    fs::write(&file, "not a directory").expect("the file is writable");
    check_error(&run(&mut node(&file), ""), &["file", "Not a directory", "--data-dir"]);
    // The test needs a directory in which the node may not create files. For the user root, only
    // /proc is such a directory.
    let locked = if rustix::process::geteuid().is_root() {
        Path::new("/proc/quorate").to_owned()
    } else {
        let locked = scratch.path().join("locked");
        fs::create_dir(&locked).expect("the directory can be created");
        fs::set_permissions(&locked, fs::Permissions::from_mode(0o500))
            .expect("the permissions can be changed");
        locked
    };
    check_error(&run(&mut node(&locked), ""), &["data directory", "check the path and its permissions"]);
}

#[test]
fn damaged_files_are_reported_and_not_changed() {
    let scratch = Scratch::new();
    let data = scratch.path().join("d");
    start_new(&data);
    start_existing(&data);
    let first = fs::read_dir(data.join("journal")).expect("the directory is readable");
    let first = first
        .map(|entry| entry.expect("a readable entry").file_name().into_string().expect("the name is UTF-8"));
    let first = format!(
        "journal/{}",
        first.filter(|name| name.ends_with(".seg")).min().expect("the journal has a segment")
    );
    let whole = scratch.path().join("whole");
    copy(&data, &whole);
    let check_damage = |file: &str, change: &dyn Fn(&mut Vec<u8>), words: &[&str]| {
        fs::remove_dir_all(&data).expect("the directory can be removed");
        copy(&whole, &data);
        let path = data.join(file);
        let mut bytes = fs::read(&path).expect("the file is readable");
        change(&mut bytes);
        fs::write(&path, &bytes).expect("the file is writable");
        let output = run(&mut node(&data), "");
        // No other node has a copy of the data. So if data is lost, this node must not start.
        assert_eq!(output.code, Some(if words.is_empty() { 0 } else { 1 }), "{file}: {}", output.err);
        let is_warning =
            |line: &&str| line.contains(" is damaged at offset ") && line.contains("nothing was changed");
        let warning = output.err.lines().find(is_warning);
        assert_eq!(warning.is_some(), !words.is_empty(), "{file}: {}", output.err);
        for word in words {
            assert!(warning.is_some_and(|warning| warning.contains(word)), "{word}: {}", output.err);
        }
    };
    check_damage(&first, &|bytes| bytes[20] ^= 1, &[&first, "the first record is unreadable"]);
    check_damage(&first, &|bytes| bytes[4096 + 88] ^= 1, &[&first]);
    check_damage("hardstate", &|bytes| bytes.fill(7), &["neither copy can be read"]);
    check_damage("hardstate", &Vec::clear, &["neither copy can be read"]);
    // `meta` and `hardstate` each contain two copies of their data, and `hardstate` also contains a
    // copy of `meta`. So the node can repair this damage.
    check_damage("meta", &|bytes| bytes.fill(0), &[]);
    check_damage("meta", &|bytes| bytes[30] ^= 1, &[]);
    check_damage("hardstate", &|bytes| bytes[30] ^= 1, &[]);
    fs::write(data.join("meta"), [0; 100]).expect("the file is writable");
    fs::write(data.join("hardstate"), [0; 100]).expect("the file is writable");
    check_error(&run(&mut node(&data), ""), &["meta is damaged at offset 0", "with an empty directory"]);
}

/// Copies a data directory, except for the lock file and the file that reserves disk space.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the directory can be created");
    for entry in fs::read_dir(from).expect("the directory is readable") {
        let path = entry.expect("a readable entry").path();
        let target = to.join(path.file_name().expect("the path has a file name"));
        if path.is_dir() {
            copy(&path, &target);
        } else if !path.ends_with("reserve") && !path.ends_with("LOCK") {
            fs::copy(&path, &target).expect("the file can be copied");
        }
    }
}

/// Starts a node with an existing data directory. Waits until the node can serve clients, and stops
/// it.
fn start_existing(data: &Path) {
    let log = data.with_extension("log");
    let mut command = node(data);
    command.stderr(fs::File::create(&log).expect("the log file can be created")).stdin(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    poll("an open session", || {
        let text = fs::read_to_string(&log).unwrap_or_default();
        assert!(child.try_wait().expect("a child process").is_none(), "{text}");
        text.contains("is open").then_some(())
    });
    drop(child.stdin.take());
    assert!(child.wait().expect("a child process").success());
}

#[test]
fn invalid_settings_are_explained_in_one_line() {
    let scratch = Scratch::new();
    let write = |name: &str, text: &str| {
        let path = scratch.path().join(name);
        fs::write(&path, text).expect("the file is writable");
        path.display().to_string()
    };
    let unknown = write("unknown.toml", "node-id = 1\nport = 5\n");
    let syntax = write("syntax.toml", "node-id = 1\nlisten = \"127.0.0.1:1\n");
    let kind = write("kind.toml", "log-format = \"xml\"\n");
    for (args, words) in [
        (&["--bogus"][..], &["--bogus", "--help"][..]),
        (&["--node-id", "x"], &["--node-id", "invalid"]),
        (&["--node-id", "0"], &["numbered from 1"]),
        (&["--listen", "here:there"], &["--listen", "here"]),
        (&["--listen"], &["--listen", "value"]),
        (&["--log-format", "xml"], &["text, json"]),
        (&["--log-level", "loud"], &["error, warn, info, debug or trace"]),
        (&["--initial-cluster", "1:a"], &["ID=HOST:PEERPORT"]),
        (&["--initial-cluster", "2=a:1"], &["does not name node 1"]),
        (&["--initial-cluster", "1=a:1,1=b:2"], &["names node 1 twice"]),
        (&["--initial-cluster", "1=a:1,2=a:1"], &["nodes 1 and 2 the address a:1", "give each node its own"]),
        (&["--node-id", "4294967296", "--initial-cluster", "4294967296=a:1"], &["from 1 to 4294967295"]),
        (&["--initial-cluster", "1=a:1,4294967296=b:1"], &["node 4294967296", "from 1 to 4294967295"]),
        (&["--join", "a:1"], &["--join needs --node-id"]),
        (&["--node-id", "4", "--join", "here:"], &["--join: 'here:' has a port that is not a number"]),
        (&["--node-id", "4", "--join", "a:1", "--initial-cluster", "4=a:1"], &["give one of them"]),
        (&["--node-id", "4", "--join", "a:1", "--peer-listen", "0.0.0.0:1"], &["--peer-advertise"]),
        (&["--peer-advertise", ":1"], &["':1' has no host"]),
        (&["serve"], &["serve", "--help"]),
        (&["--node-id", "1", "dev"], &["cannot be used with"]),
        (&["dev", "--nodes", "99"], &["--nodes", "1..=9"]),
        (&["--config", "/nowhere.toml"], &["/nowhere.toml", "No such file"]),
        (&["--config", &unknown], &["line 2", "port", "expected one of"]),
        (&["--config", &syntax], &["line 2"]),
        (&["--config", &kind], &["line 1", "xml"]),
    ] {
        check_error(&run(Command::new(binary()).args(args), ""), words);
    }
    let output = run(Command::new(binary()).env("QUORATE_NODE_ID", "first"), "");
    check_error(&output, &["--node-id", "first"]);
}

#[test]
fn flags_override_the_environment_and_the_environment_overrides_the_file() {
    let scratch = Scratch::new();
    let file = scratch.path().join("quorate.toml");
    fs::write(
        &file,
        "node-id = 2\nlog-level = \"debug\"\nlisten = \"127.0.0.1:1001\"\npeer-listen = \"127.0.0.1:1002\"\n\
         initial-cluster = \"1=a:1,2=b:1,3=c:1\"\n",
    )
    .expect("the file is writable");
    let mut command = Command::new(binary());
    command.env("QUORATE_CONFIG", &file).env("QUORATE_LISTEN", "127.0.0.1:2001");
    command.env("QUORATE_PEER_LISTEN", "127.0.0.1:2002");
    let output = run(command.args(["--peer-listen", "127.0.0.1:3002", "--print-config"]), "");
    assert_eq!((output.code, output.err.as_str()), (Some(0), ""));
    for line in [
        "node-id = 2",
        "log-level = \"debug\"",
        "listen = \"127.0.0.1:2001\"",
        "peer-listen = \"127.0.0.1:3002\"",
        "admin-listen = \"127.0.0.1:7413\"",
        "advertise = \"127.0.0.1:2001\"",
        "peer-advertise = \"b:1\"",
        "initial-cluster = \"1=a:1,2=b:1,3=c:1\"",
    ] {
        assert!(output.out.lines().any(|shown| shown == line), "{line}: {}", output.out);
    }
    let again = scratch.path().join("again.toml");
    fs::write(&again, &output.out).expect("the file is writable");
    let reread = run(Command::new(binary()).arg("--config").arg(&again).arg("--print-config"), "");
    assert_eq!(
        reread.out, output.out,
        "the printed settings must be a valid file with the same settings: {}",
        reread.err
    );
}

/// Each client needs an open file. So a low limit of open files also limits the number of clients.
#[test]
fn clients_above_the_limit_are_rejected_with_a_reason() {
    let scratch = Scratch::new();
    let [client, peer, admin] = free_ports();
    let log = fs::File::create(scratch.path().join("log")).expect("the log file can be created");
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n 300 && exec \"$0\" \"$@\""]).arg(binary());
    for (flag, port) in [("--listen", client), ("--peer-listen", peer), ("--admin-listen", admin)] {
        command.args([flag, &format!("127.0.0.1:{port}")]);
    }
    command.arg("--data-dir").arg(scratch.path().join("d")).arg("--end-with-stdin");
    let mut node = command.stdin(Stdio::piped()).stderr(log).spawn().expect("the program starts");
    let address = SocketAddr::from(([127, 0, 0, 1], client));
    poll("a connection to the node", || Client::try_new(address)?.try_ask_line("PING"));
    let mut clients = Vec::new();
    let rejection = poll("a rejected client", || {
        let mut client = Client::try_new(address)?;
        let reply = client.try_ask_line("PING")?;
        if reply == "+PONG" {
            clients.push(client);
            return None;
        }
        Some(reply)
    });
    assert_eq!(
        rejection,
        "-BUSY 150 clients are connected, the maximum; close connections or use another node, or raise this \
         node's limit of open files (ulimit -n)"
    );
    assert_eq!(clients.last_mut().expect("some clients are connected").ask("PING"), "+PONG");
    clients.truncate(100);
    poll("another accepted client", || {
        (Client::try_new(address)?.try_ask_line("PING")? == "+PONG").then_some(())
    });
    let log = fs::read_to_string(scratch.path().join("log")).expect("the log is readable");
    assert!(log.contains("only 150 clients can be served") && log.contains("ulimit -n"), "{log}");
    drop(node.stdin.take());
    assert!(node.wait().expect("a child process").success());
}

/// Each connection needs an open file, and so does the journal. The node limits the number of
/// connections on the peer and admin ports, so that idle connections cannot stop the journal.
#[test]
fn the_peer_and_admin_ports_accept_a_limited_number_of_connections() {
    let cluster = Cluster::start(1);
    let ports = [
        ("peer", cluster.peer_port(1), PEER_CONNECTIONS_MAX),
        ("admin", cluster.admin_port(1), ADMIN_CONNECTIONS_MAX),
    ];
    for (name, port, max) in ports {
        let mut flood: Vec<TcpStream> = (0..max + 8)
            .map(|_| TcpStream::connect(("127.0.0.1", port)).expect("the node listens"))
            .collect();
        let last = flood.last_mut().expect("many connections");
        let closed = last.read(&mut [0]);
        assert!(!matches!(closed, Ok(1..)), "the last connection must be closed: {closed:?}");
        flood[0].set_nonblocking(true).expect("the connection is open");
        let open = flood[0].read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(open, Err(ErrorKind::WouldBlock), "the first connection must stay open");
        let line =
            format!("the {name} port has {max} connections, the maximum; new connections are closed at once");
        poll("the warning", || cluster.log(1).contains(&line).then_some(()));
        assert_eq!(cluster.log(1).matches(&line).count(), 1, "the node must log this once: {line}");
        assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    }
    let visit = || cluster.http(1, "GET /livez")?.contains("alive").then_some(());
    poll("another accepted connection", visit);
}

/// A node that has lost its data directory does not know how it has voted, or which entries it has
/// acknowledged. It could break the guarantees of Raft, so the other nodes reject it.
#[test]
fn a_node_that_lost_its_data_directory_is_rejected_by_its_peers() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    cluster.kill(3);
    fs::remove_dir_all(cluster.data_dir(3)).expect("the directory can be removed");
    cluster.spawn(3);
    for id in [1, 2, 3] {
        poll(&format!("the rejection in the log of node {id}"), || {
            let log = cluster.log(id);
            (log.contains("node 3 is known with another data directory")
                && log.contains("quorate member remove 3")
                && log.contains("an empty directory and --join"))
            .then_some(())
        });
    }
    for n in 0..20 {
        let mut client = cluster.client(1 + n % 2);
        poll("an acknowledged write", || (client.ask(&format!("SET k{n} {n}")) == "+OK").then_some(()));
    }
    assert!(
        cluster.client(3).ask("SET k w").starts_with("-CLUSTERDOWN"),
        "a rejected node must reject clients"
    );
    assert_eq!(cluster.client(1).ask("GET k"), "v");
}

/// An older copy of a data directory lacks log entries that the node has acknowledged.
#[test]
fn a_node_with_an_older_copy_of_its_data_directory_is_repaired() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let follower = 1 + leader % 3;
    assert_eq!(cluster.client(leader).ask("SET k 0"), "+OK");
    cluster.stop(follower);
    let scratch = Scratch::new();
    copy(&cluster.data_dir(follower), scratch.path());
    cluster.spawn(follower);
    cluster.wait_ready(follower);
    for n in 0..20 {
        assert_eq!(cluster.client(follower).ask(&format!("SET k {n}")), "+OK");
    }
    assert_eq!(cluster.client(follower).ask("GET k"), "19");
    cluster.stop(follower);
    fs::remove_dir_all(cluster.data_dir(follower)).expect("the directory can be removed");
    copy(scratch.path(), &cluster.data_dir(follower));
    cluster.spawn(follower);
    poll("a new replica", || cluster.log(follower).contains("now holds a replica of shard 0").then_some(()));
    assert!(cluster.log(follower).contains("has lost log entries of shard 0"));
    poll("the new replica's vote", || {
        cluster.client(follower).ask_all("STATUS").contains("role: follower").then_some(())
    });
    cluster.kill(leader);
    let mut client = cluster.client(6 - leader - follower);
    poll("a write", || (client.ask("SET other 1") == "+OK").then_some(()));
    assert_eq!(client.ask("GET k"), "19");
}
