//! Tests how a node starts with a secret: its settings, its certificates, its warnings, and the
//! refusal to start without the secret afterwards.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_harness::external_programs::is_installed;
use quorate_harness::own_certificate::CertificateFiles;
use quorate_harness::raw_connection::Socket;
use quorate_harness::releases::file_hashes;
use quorate_harness::secret::SecretFile;
use quorate_harness::{Cluster, RunOutput, Scratch, binary, poll, quorate, run};
use quorate_security::{ROOT_NAME, Trust, trusting};

/// Runs the only node of a cluster with these further arguments, and stops it once it has started.
fn start_and_stop(cluster: &Cluster, arguments: &[&dyn AsRef<OsStr>]) -> RunOutput {
    run(cluster.command(1).args(arguments).arg("--end-with-stdin"), "")
}

#[track_caller]
fn assert_refused(output: &RunOutput, code: i32, text: &str) {
    let last = output.err.lines().last().unwrap_or_default();
    assert!(
        output.code == Some(code) && last.starts_with("quorate-server: ") && last.contains(text),
        "{output:?}"
    );
}

/// Returns the warnings of a start, except that of every restart about the node's last session.
#[track_caller]
fn warnings(output: &RunOutput) -> Vec<&str> {
    assert_eq!(output.code, Some(0), "{output:?}");
    output
        .err
        .lines()
        .filter_map(|line| Some(line.split_once(" WARN ")?.1))
        .filter(|line| !line.starts_with("session "))
        .collect()
}

#[test]
fn wrong_settings_say_what_to_do() {
    let (cluster, digits) = (Cluster::plan(1), "5e".repeat(32));
    for (arguments, text) in [
        ("--allow anonymous,plain-peers", "--allow needs --secret-file"),
        ("--tls-cert c --tls-key k", "--tls-cert needs --secret-file"),
        ("--tls-names db", "--tls-names needs --secret-file"),
        ("--secret-file s --tls-key k", "--tls-cert and --tls-key belong together"),
        ("--secret-file s --allow all", "'all' is unknown; use some of plain-peers,plain-clients,anonymous"),
        ("--secret-file s --tls-names a,db:7411", "--tls-names: 'db:7411' cannot be a name"),
        ("--secret-file=", "a value is required"),
        (&format!("--secret-file {digits}"), "takes the path of a file, not the secret itself"),
    ] {
        let output = run(cluster.command(1).args(arguments.split(' ')).arg("--end-with-stdin"), "");
        assert_refused(&output, 2, text);
        assert!(!output.err.contains(&digits));
    }
    // A template with a missing value must not start an open node.
    let output = run(cluster.command(1).env("QUORATE_SECRET_FILE", "").arg("--end-with-stdin"), "");
    assert_refused(&output, 2, "--secret-file");
}

#[test]
fn a_node_does_not_start_with_a_broken_secret_file() {
    let (cluster, scratch) = (Cluster::plan(1), Scratch::new());
    let (path, digits) = (scratch.path().join("secret"), "5e".repeat(31));
    let start = |path: &Path| start_and_stop(&cluster, &[&"--secret-file", &path]);
    assert_refused(
        &start(&path),
        1,
        &format!("cannot read the secret file {}: No such file", path.display()),
    );
    assert_refused(&start(scratch.path()), 1, "Is a directory");
    assert_refused(&start(Path::new("/dev/zero")), 1, "is larger than 4 MiB");
    fs::write(&path, &digits).unwrap();
    let output = start(&path);
    assert_refused(&output, 1, "line 1 has 62 digits. It must be a line of 64 hex digits");
    assert!(!output.err.contains(&digits) && !cluster.data_dir(1).exists());
}

#[test]
fn paths_in_a_settings_file_start_at_that_file() {
    let scratch = Scratch::new();
    let root = scratch.path().canonicalize().unwrap();
    fs::create_dir(root.join("etc")).unwrap();
    let settings = "secret-file = 'secret'\ntls-cert = 'tls/c.pem'\ntls-key = '/k.pem'\ndata-dir = 'data'\n\
                    allow = ['Anonymous', 'plain-peers']\ntls-names = 'DB.example.com, [::2],'\n";
    fs::write(root.join("etc/node.toml"), settings).unwrap();
    let print = |file: &str, variables: &[(&str, &str)]| {
        let mut command = Command::new(binary());
        command.args(["--config", file, "--print-config"]).envs(variables.iter().copied());
        run(command.current_dir(&root), "").out
    };
    let (printed, dir) = (print("etc/node.toml", &[]), root.display());
    let expected = format!(
        "secret-file = \"{dir}/etc/secret\"\ntls-names = \"db.example.com,::2\"\ntls-cert = \"{dir}/etc/tls/c.pem\"\n\
         tls-key = \"/k.pem\"\nallow = \"plain-peers,anonymous\"\n"
    );
    assert!(printed.ends_with(&expected) && printed.contains("data-dir = \"data\"\n"), "{printed}");

    fs::write(root.join("printed.toml"), &printed).unwrap();
    assert_eq!(print("printed.toml", &[]), printed);
    let printed = print("etc/node.toml", &[("QUORATE_SECRET_FILE", "other"), ("QUORATE_ALLOW", "")]);
    assert!(printed.contains(&format!("\"{dir}/other\"")) && !printed.contains("allow"), "{printed}");
}

#[test]
fn a_node_shows_the_path_of_its_secret_but_never_the_secret() {
    let mut cluster = Cluster::plan_secured(1);
    cluster.flags = vec!["--log-level", "trace"];
    cluster.spawn_all();
    let file = cluster.secret_file();
    let (settings, log) = (cluster.root(1).ask_all("CONFIG GET *"), cluster.log(1));
    assert!(settings.contains(&file.path().display().to_string()), "{settings}");
    assert!(
        log.contains(&format!("signs with the fingerprint {}\n", file.secret().fingerprints()[0])),
        "{log}"
    );
    for hidden in [file.secret().to_file_text().trim(), &file.password()] {
        assert!(!settings.contains(hidden) && !log.contains(hidden));
    }
}

#[test]
fn a_node_warns_of_what_is_open() {
    let (cluster, file) = (Cluster::plan(1), SecretFile::generate());
    assert_eq!(warnings(&start_and_stop(&cluster, &[])), [""; 0]);

    let beyond_loopback = |arguments: &[&dyn AsRef<OsStr>]| {
        let mut command = Command::new(binary());
        command.args([
            "--listen",
            "0.0.0.0:0",
            "--peer-listen",
            "127.0.0.1:0",
            "--admin-listen",
            "127.0.0.1:0",
        ]);
        run(command.arg("--data-dir").arg(cluster.data_dir(1)).args(arguments).arg("--end-with-stdin"), "")
    };
    assert_refused(
        &beyond_loopback(&[]),
        1,
        "--secret-file (QUORATE_SECRET_FILE), or in a trusted network with --allow anonymous",
    );
    let output = beyond_loopback(&[&"--allow=anonymous"]);
    assert!(matches!(warnings(&output)[..], [line] if line.contains("is open to everyone")), "{output:?}");
    assert_eq!(warnings(&beyond_loopback(&[&"--secret-file", &file.path()])), [""; 0]);

    let output = start_and_stop(&cluster, &[&"--secret-file", &file.path(), &"--allow=anonymous"]);
    assert!(matches!(warnings(&output)[..], [line] if line.contains("--allow anonymous;")), "{output:?}");

    fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644)).unwrap();
    let output = start_and_stop(&cluster, &[&"--secret-file", &file.path()]);
    assert!(matches!(warnings(&output)[..], [line] if line.contains("run chmod o-rw")), "{output:?}");
}

#[test]
fn without_a_secret_only_the_admin_port_may_listen_beyond_loopback() {
    for (exposed, code) in [("--listen", 1), ("--peer-listen", 1), ("--admin-listen", 0)] {
        let (scratch, mut command) = (Scratch::new(), Command::new(binary()));
        for flag in ["--listen", "--peer-listen", "--admin-listen"] {
            command.args([flag, if flag == exposed { "0.0.0.0:0" } else { "127.0.0.1:0" }]);
        }
        command.args(["--initial-cluster=1=127.0.0.1:1", "--end-with-stdin"]).current_dir(scratch.path());
        let output = run(&mut command, "");
        assert_eq!(output.code, Some(code), "{output:?}");
        assert_eq!(output.err.contains("--allow anonymous"), code == 1, "{output:?}");
        assert_eq!(scratch.path().join("quorate-data").exists(), code == 0);
    }
}

#[test]
fn a_lost_flag_never_opens_a_node() {
    let (mut cluster, file) = (Cluster::plan(1), SecretFile::generate());
    let marker = cluster.data_dir(1).join("SECURED");
    let with_plain_peers: [&dyn AsRef<OsStr>; 3] = [&"--secret-file", &file.path(), &"--allow=plain-peers"];
    assert_eq!(run(cluster.command(1).args(with_plain_peers).arg("--create-cluster"), "").code, Some(0));
    assert_eq!(start_and_stop(&cluster, &with_plain_peers).code, Some(0));
    assert_eq!(start_and_stop(&cluster, &[]).code, Some(0), "the way back is still open");

    cluster.secret = Some(SecretFile::generate());
    cluster.spawn_all();
    assert_eq!(cluster.root(1).ask("SET k v"), "+OK");
    cluster.kill(1);
    cluster.secret = None;
    assert_eq!(start_and_stop(&cluster, &with_plain_peers).code, Some(0));
    let before = file_hashes(&cluster.data_dir(1));
    let output = start_and_stop(&cluster, &[]);
    assert_refused(&output, 1, "belongs to a cluster with a secret; start the node with --secret-file");
    assert_refused(&output, 1, &format!("on purpose, delete {}", marker.display()));
    assert_eq!(file_hashes(&cluster.data_dir(1)), before);
    let check = run(Command::new(binary()).arg("check").arg(cluster.data_dir(1)), "");
    assert_eq!(check.code, Some(0), "{check:?}");

    // No data depends on the secret.
    cluster.secret = Some(SecretFile::generate());
    cluster.spawn_all();
    assert_eq!(cluster.root(1).ask("GET k"), "v");
    cluster.kill(1);
    cluster.secret = None;
    fs::remove_file(marker).unwrap();
    cluster.spawn_all();
    assert_eq!(cluster.client(1).ask("GET k"), "v");
}

#[test]
fn a_restored_backup_with_users_needs_a_secret_on_every_node() {
    let (mut old, scratch) = (Cluster::start_secured(1), Scratch::new());
    let [without_users, with_users, salvaged] = ["a", "b", "c"].map(|name| scratch.path().join(name));
    let save = |file: &Path| {
        let secret = old.secret_file().path();
        let arguments =
            ["--secret-file", secret.to_str().unwrap(), "snapshot", "save", file.to_str().unwrap()];
        assert_eq!(quorate(&old, 1, &arguments).code, Some(0));
    };
    save(&without_users);
    assert_eq!(old.root(1).ask("ACL SETUSER app on >0123456789abcdef ~* +@all"), "+OK");
    save(&with_users);
    old.stop(1);
    assert_eq!(
        run(Command::new(binary()).arg("salvage").arg(old.data_dir(1)).arg(&salvaged), "").code,
        Some(0)
    );

    let restore = |file: &Path, cluster: &Cluster, node: usize| {
        let mut command = Command::new(binary());
        command.arg("restore").arg(file).arg("--data-dir").arg(cluster.data_dir(node));
        let output =
            run(command.args(["--node-id", &node.to_string(), "--initial-cluster", &cluster.founders()]), "");
        let is_marked = cluster.data_dir(node).join("SECURED").exists();
        assert!(output.code == Some(0) && output.out.contains("--secret-file") == is_marked, "{output:?}");
        is_marked
    };
    assert!(!restore(&without_users, &Cluster::plan(1), 1));
    // Some of these nodes get no replica of the shard with the users.
    let large = Cluster::plan(7);
    assert!((1..=7).all(|node| restore(&salvaged, &large, node)));

    let mut new = Cluster::plan(1);
    assert!(restore(&with_users, &new, 1));
    assert_refused(&start_and_stop(&new, &[]), 1, "start the node with --secret-file");
    new.secret = Some(SecretFile::generate());
    new.spawn_all();
    poll("the login", || (new.client(1).ask("AUTH app 0123456789abcdef") == "+OK").then_some(()));
}

#[test]
fn strict_verifiers_accept_the_derived_certificate_under_each_of_its_names() {
    const PYTHON: &str = "import socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[1])
context.verify_flags |= ssl.VERIFY_X509_STRICT
tls = context.wrap_socket(socket.create_connection(('127.0.0.1', sys.argv[2])), server_hostname='a.example.com')
print(*(name for _, name in tls.getpeercert()['subjectAltName']))";
    let mut cluster = Cluster::plan_secured(1);
    cluster.flags = vec!["--advertise", "Node1.internal:7411", "--tls-names", "*.example.com,192.0.2.1"];
    // The CA that signs is the second one in the file, as in the middle of a rotation.
    let mut trusted = SecretFile::generate();
    trusted.replace(&[SecretFile::generate().secret(), cluster.secret_file().secret()]);
    cluster.spawn_all();
    if is_installed("python3", Command::new("python3").args(["-c", "import ssl"])) {
        let mut python = Command::new("python3");
        let output =
            run(python.args(["-c", PYTHON]).arg(trusted.ca_path()).arg(cluster.port(1).to_string()), "");
        let names =
            "node1.internal 127.0.0.1 *.example.com 192.0.2.1 localhost 0:0:0:0:0:0:0:1 root.quorate.invalid";
        assert_eq!(output.out.trim(), names, "{output:?}");
    }
    if is_installed("openssl", Command::new("openssl").arg("version")) {
        let mut openssl = Command::new("openssl");
        let chain = run(openssl.args(["s_client", "-connect", &cluster.address(1).to_string()]), "").out;
        let mut verify = Command::new("openssl");
        verify.args([
            "verify",
            "-x509_strict",
            "-purpose",
            "sslserver",
            "-verify_hostname",
            "node1.internal",
        ]);
        let output = run(verify.arg("-CAfile").arg(trusted.ca_path()), &chain);
        assert_eq!(output.out, "stdin: OK\n", "{output:?}");
    }
}

#[test]
fn an_own_certificate_serves_everyone_but_root() {
    let Some(own) = CertificateFiles::generate("rsa:2048") else { return };
    let mut cluster = Cluster::plan_secured(1);
    let (chain, key) = (own.path("tls.crt"), own.path("tls.key"));
    for (chain, key, text) in [
        (&chain, &own.path("ca.key"), "does not belong to the first certificate"),
        (&key, &key, "must hold whole certificates in PEM format"),
        (&chain, &chain, "must hold a private key in PEM format"),
    ] {
        assert_refused(&start_and_stop(&cluster, &[&"--tls-cert", chain, &"--tls-key", key]), 1, text);
    }

    // One file for both, as an editor on Windows saves it.
    let text = [key, chain].map(|path| fs::read_to_string(path).unwrap()).concat().replace('\n', "\r\n");
    fs::write(own.path("both.pem"), format!("\u{feff}{text}")).unwrap();
    let mut command = cluster.command(1);
    command.arg("--tls-cert").arg(own.path("both.pem")).arg("--tls-key").arg(own.path("both.pem"));
    cluster.spawn_with(1, command);
    cluster.wait_ready(1);
    let verifies = |ca: &Path, name| {
        Socket::tls_with(cluster.address(1), trusting(Trust::CaFile(ca)).unwrap().into(), name).is_ok()
    };
    let derived = cluster.secret_file().ca_path();
    assert!(verifies(&own.path("ca.pem"), "localhost") && !verifies(&derived, "localhost"));
    assert!(verifies(&derived, ROOT_NAME));
}
