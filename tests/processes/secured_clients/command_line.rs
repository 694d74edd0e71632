//! Tests `quorate` with TLS and logins, and its subcommands `user` and `secret`.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use quorate_client::{Connector, Error};
use quorate_harness::added_users::{AddedUser, quorate_as_root};
use quorate_harness::secret::SecretFile;
use quorate_harness::{Cluster, Scratch, bench_client, cli, free_ports, poll, quorate_command, run};
use quorate_security::Secret;
use serde_json::{Value, json};

use super::as_root;

fn quorate(words: &str) -> Command {
    let mut command = Command::new(cli());
    command.env_clear().args(words.split(' '));
    command
}

/// Runs a command, which must succeed, and returns its standard output.
#[track_caller]
fn stdout(command: &mut Command) -> String {
    let output = run(command, "");
    assert_eq!(output.code, Some(0), "{command:?}: {output:?}");
    output.out
}

#[track_caller]
fn json(command: &mut Command) -> Value {
    serde_json::from_str(&stdout(command.args(["--output", "json"]))).expect("the output is JSON")
}

/// Runs a command, which must fail, and returns its standard error.
#[track_caller]
fn fails(command: &mut Command, code: i32, why: &str) -> String {
    let output = run(command, "");
    assert!(output.code == Some(code) && output.err.contains(why), "{command:?}: {output:?}");
    assert_eq!(output.out, "");
    output.err
}

#[test]
fn a_secret_is_made_and_its_ca_and_password_are_printed() {
    let [first, second] = [(); 2].map(|()| stdout(quorate("secret new").env("QUORATE_URL", "stray")));
    assert!(first.starts_with("p384:") && first.len() == 70 && first != second, "{first}");
    assert_eq!(stdout(&mut quorate("secret new --algorithm p256")).len(), 65);
    fails(&mut quorate("secret new --algorithm rsa"), 2, "p256 and p384");
    let mut file = SecretFile::generate();
    let lines = [first, second].map(|line| Secret::parse(&line).expect("a valid secret"));
    file.replace(&[&lines[0], &lines[1]]);
    let ca = stdout(quorate("secret ca").arg(file.path()));
    assert_eq!(ca, lines[0].client_ca_pem() + &lines[1].client_ca_pem());
    assert_eq!(stdout(quorate("secret password").arg(file.path())), lines[0].root_password() + "\n");
    assert_eq!(json(quorate("secret password").arg(file.path())), json!({ "password": file.password() }));
    fails(quorate("secret ca").arg(file.ca_path()), 2, "ca.pem");
}

#[test]
fn no_help_and_no_error_shows_a_password() {
    let url = format!("quorates://app:hunter2@127.0.0.1:{}", free_ports::<1>()[0]);
    let ca = SecretFile::generate();
    for text in [
        stdout(quorate("--help").env("QUORATE_URL", &url).env("QUORATE_SECRET_FILE", "hunter2")),
        fails(&mut quorate("--url quorates://app:hunter2 PING"), 2, "--url is invalid"),
        fails(quorate("PING").env("QUORATE_URL", "app:hunter2@host"), 2, "QUORATE_URL is invalid"),
        fails(&mut quorate(&format!("--server {url} PING")), 2, "give a URL with --url"),
        fails(&mut quorate(&format!("--url {url} --ca-file missing.pem GET k")), 2, "missing.pem"),
        fails(quorate(&format!("status --url {url} --ca-file")).arg(ca.ca_path()), 69, "no node"),
    ] {
        assert!(!text.contains("hunter2"), "{text}");
    }
}

#[test]
fn users_are_added_listed_and_removed() {
    let cluster = Cluster::start_secured(1);
    let root = |words| quorate_as_root(&cluster, words);
    let app = AddedUser::add(&cluster, "app --prefix app: --prefix shared:*");
    assert_eq!(app.url, format!("quorates://app:{}@{}", app.password, cluster.address(1)));
    assert_eq!(stdout(&mut app.quorate("SET shared:k v")), "OK\n");
    fails(&mut app.quorate("GET other:k"), 1, "NOPERM");
    fails(&mut app.quorate("user add more --admin"), 1, "NOPERM");

    fails(&mut root("user add app --admin"), 1, "already exists");
    assert_eq!(stdout(&mut app.quorate("--output json KEYS shared:*")), "[\"shared:k\"]\n");
    fails(&mut root("user add root --admin"), 1, "root");
    fails(&mut root("user add a/b --admin"), 1, "/");
    fails(&mut root("user add none"), 2, "--monitor");
    fails(&mut root("user add both --admin --prefix a"), 2, "cannot be used with");
    fails(&mut root("user add all --prefix *"), 2, "all names");

    let text = stdout(&mut root("user add boss --admin"));
    let url = text.lines().find_map(|line| line.strip_prefix("url ")).expect("a line with the URL");
    let users = json(app.quorate("user list --url").arg(url.trim()));
    let rules = |name| users.as_array()?.iter().find(|row| row["user"] == name)?["rules"].as_str();
    let app_rules = "on ~app:* ~shared:* &app:* &shared:* +@all -@admin -@dangerous +info +keys";
    assert_eq!([rules("app"), rules("boss")], [Some(app_rules), Some("on ~* &* +@all")]);

    assert_eq!(stdout(&mut root("user remove app")), "OK\n");
    fails(&mut root("user remove app"), 1, "there is no user app");
    fails(&mut app.quorate("GET shared:k"), 1, "NOAUTH");
    assert!(!cluster.logs().contains(&app.password));
}

#[test]
fn the_subcommands_that_dial_each_member_work() {
    let cluster = Cluster::start_secured(3);
    let monitor = AddedUser::add(&cluster, "monitor --monitor");
    let admin = AddedUser::add(&cluster, "admin --admin");
    poll("every node may stop", || (run(&mut monitor.quorate("can-stop"), "").code == Some(0)).then_some(()));
    for mut command in [quorate_as_root(&cluster, "status"), monitor.quorate("status")] {
        let status = json(&mut command);
        for node in (0..3).map(|at| &status["nodes"][at]) {
            assert!(node["health"].as_str().is_some_and(|health| health.starts_with("ok")), "{node}");
            assert_eq!([&node["tls"], &node["open_to"]], [&json!(true), &json!([])]);
        }
    }
    assert_eq!(stdout(&mut admin.quorate("SET k v")), "OK\n");
    assert_eq!(stdout(&mut monitor.quorate("DBSIZE")), "1\n");
    for words in ["GET k", "PEEK topic", "SUBSCRIBE channel", "SET k w"] {
        fails(&mut monitor.quorate(words), 1, "NOPERM");
    }
    let scratch = Scratch::new();
    fails(monitor.quorate("snapshot save").arg(scratch.path().join("refused")), 1, "NOPERM");
    let saved = json(admin.quorate("snapshot save").arg(scratch.path().join("backup")));
    assert!(saved["bytes"].as_u64() > Some(0), "{saved}");
    assert!(stdout(&mut admin.quorate("member drain 3 --wait")).ends_with("it holds no shard\n"));
}

#[test]
fn status_shows_an_open_node_to_users_who_may_know() {
    let mut cluster = Cluster::plan_secured(1);
    cluster.flags.extend(["--allow", "plain-clients,anonymous"]);
    cluster.spawn_all();
    let text = stdout(&mut quorate_command(&cluster, 1, &["status"]));
    assert!(text.contains("\nnode 1 is open to plain-clients,anonymous; "), "{text}");
    let app = AddedUser::add(&cluster, "app --prefix app:");
    assert_eq!(
        json(&mut app.quorate("status"))["nodes"][0]["open_to"],
        json!(["plain-clients", "anonymous"])
    );
    stdout(&mut quorate_as_root(&cluster, "ACL SETUSER app -info"));
    assert_eq!(json(&mut app.quorate("status"))["nodes"][0]["open_to"], Value::Null);
}

#[test]
fn the_health_check_needs_no_login() {
    let mut cluster = Cluster::plan_secured(2);
    let ready = |cluster: &Cluster| {
        let mut command = quorate_command(cluster, 1, &["ready"]);
        command.env("QUORATE_SECRET_FILE", "missing");
        command
    };
    cluster.spawn(1);
    poll("node 1 listens", || run(&mut ready(&cluster), "").err.contains("LOADING").then_some(()));
    fails(&mut ready(&cluster), 69, "LOADING");
    cluster.spawn(2);
    poll("node 1 is ready", || (run(&mut ready(&cluster), "").code == Some(0)).then_some(()));
    let url = format!("quorates://nobody:wrong@{}", cluster.address(1));
    stdout(ready(&cluster).env("QUORATE_URL", url).arg("--ca-file").arg(cluster.secret_file().ca_path()));
    let refusals = stdout(&mut quorate_as_root(&cluster, "--output json ACL LOG"));
    assert_eq!(refusals, "[]\n", "a health check must not look like an intruder");
}

#[test]
fn flags_and_variables_choose_the_nodes_and_the_login() {
    let cluster = Cluster::start_secured(1);
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let (node, secret) = (cluster.address(1), cluster.secret_file().path());
    let unused = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let elsewhere = format!("quorates://app:{}@{unused}", app.password);
    let whoami = |flags: &str| app.quorate(&format!("{flags} ACL WHOAMI"));
    assert_eq!(stdout(whoami(&format!("--server {node}")).env("QUORATE_URL", &elsewhere)), "app\n");
    fails(&mut whoami(&format!("--server {unused}")), 69, &unused);
    fails(&mut app.quorate(&format!("status --server {unused}")), 69, &unused);
    fails(whoami("").env("QUORATE_SERVER", &unused), 69, &unused);
    assert_eq!(stdout(whoami(&format!("--url {}", app.url)).env("QUORATE_SERVER", &unused)), "app\n");
    assert_eq!(stdout(whoami("").env("QUORATE_SECRET_FILE", &secret)), "app\n");
    assert_eq!(stdout(&mut whoami(&format!("--secret-file {}", secret.display()))), "root\n");
    // Without a CA file, the CAs of the system decide. This variable replaces them.
    assert_eq!(stdout(whoami("").env_remove("QUORATE_CA_FILE").env("SSL_CERT_FILE", &app.ca_file)), "app\n");
    fails(whoami("").env("QUORATE_CA_FILE", SecretFile::generate().ca_path()), 69, "trusted CA");
    fails(&mut quorate(&format!("--server {node} GET k")), 1, "--secret-file");

    // `status` opens two connections, and a pipe can be read only once.
    let mut piped = quorate(&format!("--server {node} --secret-file /dev/stdin status"));
    let output = run(&mut piped, &cluster.secret_file().secret().to_file_text());
    assert_eq!((output.code, output.err.as_str()), (Some(0), ""));
}

#[test]
fn a_typed_auth_applies_to_all_later_commands() {
    let cluster = Cluster::start_secured(1);
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let lines = format!(
        "AUTH app {}\nSET app:k v\nAUTH app wrong\nHELLO 3 AUTH app x\nACL WHOAMI\nGET app:k\n",
        app.password
    );
    let output = run(&mut quorate_command(&cluster, 1, &[]), &lines);
    assert_eq!(output.out, "OK\nOK\napp\nv\n", "{output:?}");
    assert!(output.err.contains("NOAUTH") && output.err.contains("log in with AUTH"), "{output:?}");
}

#[test]
fn a_program_runs_under_the_lock_of_a_user_without_getting_the_login() {
    let cluster = Cluster::start_secured(1);
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let mut lock = quorate(&format!("--url {} --ca-file", app.url));
    lock.arg(&app.ca_file).args(["lock", "app:job", "--owner", "me", "--", "/bin/sh", "-c"]);
    lock.args([r#"export -p; "$0" -s "$1" --secret-file "$2" LOCKINFO app:job"#]).arg(cli());
    let text = stdout(lock.arg(cluster.address(1).to_string()).arg(cluster.secret_file().path()));
    assert!(text.contains("QUORATE_TOKEN") && text.contains("app/me"), "{text}");
    assert!(!text.contains(&app.password) && !text.contains("ca.pem"), "{text}");
    let info = stdout(&mut app.quorate("--output json LOCKINFO app:job"));
    assert!(info.contains(r#""holders":[]"#), "{info}");
}

#[test]
fn users_are_added_while_a_node_is_dead_and_root_sees_a_cluster_without_majority() {
    let mut cluster = Cluster::start_secured(3);
    cluster.kill(3);
    let monitor = AddedUser::add(&cluster, "monitor --monitor");
    let output = run(&mut monitor.quorate("status"), "");
    assert!(output.code == Some(0) && output.out.contains("no answer from 3"), "{output:?}");
    cluster.kill(2);
    let output = poll("node 1 loses its session", || {
        let output = run(&mut monitor.quorate(&format!("can-stop --server {}", cluster.address(1))), "");
        output.err.contains("LOADING").then_some(output)
    });
    assert_eq!(output.code, Some(69));
    assert!(as_root(&cluster, "status").contains("no answer"));
}

#[test]
fn a_file_that_gets_a_secret_or_a_backup_is_closed_to_other_users() {
    let (cluster, scratch) = (Cluster::start_secured(1), Scratch::new());
    let secret = cluster.secret_file().path();
    for (words, mode) in [
        ("secret new".to_owned(), 0o600),
        ("-o json secret new".to_owned(), 0o600),
        (format!("secret password {}", secret.display()), 0o600),
        ("user add app --prefix app:".to_owned(), 0o600),
        ("snapshot save --stdout".to_owned(), 0o600),
        ("acl genpass".to_owned(), 0o600),
        (format!("secret ca {}", secret.display()), 0o664),
    ] {
        let file = File::create(scratch.path().join("out")).expect("a file");
        file.set_permissions(Permissions::from_mode(0o664)).expect("it is our own");
        let mut command = quorate_command(&cluster, 1, &Vec::from_iter(words.split(' ')));
        let status =
            command.env("QUORATE_SECRET_FILE", &secret).stdout(file.try_clone().expect("a file")).status();
        assert!(status.is_ok_and(|status| status.success()), "{words}");
        assert_eq!(file.metadata().expect("a file").permissions().mode() & 0o777, mode, "{words}");
    }
}

/// The name `127.1` is not known to be local, but leads to this machine.
#[test]
fn a_password_goes_to_another_machine_only_with_tls_or_on_request() {
    let (cluster, listener) =
        (Cluster::start_secured(1), std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    let login = format!("root:{}", cluster.secret_file().password());
    let other = format!("127.1:{}", listener.local_addr().expect("an address").port());
    let local = format!("quorate://{login}@localhost:{}", cluster.port(1));
    for words in [
        format!("--url quorate://{login}@{other} PING"),
        format!("--url redis://{login}@127.0.0.1:{},{other} status", cluster.port(1)),
        format!("--url {local} --server {other} PING"),
        format!("--server {other} AUTH root word"),
        format!("--url {local} import redis://:word@{other}"),
    ] {
        fails(&mut quorate(&words), 2, "?tls=off");
    }
    let output =
        run(Command::new(bench_client()).args(["set", "--url", &format!("quorate://{login}@{other}")]), "");
    assert!(output.code != Some(0) && output.err.contains("?tls=off"), "{output:?}");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let refused = runtime.block_on(Connector::new([&other]).login("root", "word").connect());
    assert!(matches!(refused, Err(Error::Usage(text)) if text.contains("?tls=off")));
    let connector = Connector::from_url(&local).expect("a URL");
    let refused = runtime.block_on(connector.connect_node(&other, std::time::Duration::from_secs(60)));
    assert!(refused.is_err_and(|error| error.to_string().contains("?tls=off")));
    listener.set_nonblocking(true).expect("a socket");
    assert!(listener.accept().is_err(), "a program has connected");

    assert_eq!(stdout(&mut quorate(&format!("--url {local} PING"))), "PONG\n");
    let allowed =
        format!("--url quorate://{login}@127.1:{}/1?prefer=leader&tls=off SET k v", cluster.port(1));
    assert_eq!(stdout(&mut quorate(&allowed)), "OK\n");
    fails(&mut quorate("--url quorates://localhost?tls=off PING"), 2, "asks for TLS");
}
