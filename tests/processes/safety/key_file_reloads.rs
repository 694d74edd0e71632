//! Tests how running nodes take a changed secret or certificate. Each step waits up to 5 s for the
//! nodes to read their files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use quorate_harness::metrics::metric;
use quorate_harness::own_certificate::CertificateFiles;
use quorate_harness::raw_connection::Socket;
use quorate_harness::secret::{SecretFile, replace_file};
use quorate_harness::{Client, Cluster, Scratch, poll, quorate};
use quorate_security::{Algorithm, ROOT_NAME, Secret, Trust, trusting};

use quorate_checked_load::Load;

const RELOADS: &str = "quorate_key_file_reloads_total";
const BROKEN: &str = "quorate_key_file_broken";

fn wait_for(cluster: &Cluster, node: usize, name: &str, value: u64) {
    poll(&format!("{name} {value}"), || (metric(cluster, node, name) == value).then_some(()));
}

fn verifies(cluster: &Cluster, node: usize, trust: Trust<'_>, name: &str) -> bool {
    Socket::tls_with(cluster.address(node), trusting(trust).expect("valid CAs").into(), name).is_ok()
}

/// Returns whether this secret verifies the node, and whether its password works there.
fn serves(cluster: &Cluster, node: usize, secret: &Secret) -> (bool, bool) {
    let reply = cluster.client(node).ask(&format!("AUTH root {}", secret.root_password()));
    assert!(reply == "+OK" || reply.starts_with("-WRONGPASS"), "{reply}");
    (verifies(cluster, node, Trust::Secret(secret), ROOT_NAME), reply == "+OK")
}

/// Writes the secret file of all nodes, and waits until each has taken it.
fn rotate(cluster: &mut Cluster, lines: &[&Secret]) {
    let before = [1, 2, 3].map(|node| metric(cluster, node, RELOADS));
    cluster.secret.as_mut().expect("a secret").replace(lines);
    (1..).zip(before).for_each(|(node, before)| wait_for(cluster, node, RELOADS, before + 1));
}

#[test]
fn the_secret_is_rotated_from_p256_to_p384_under_load() {
    const PASSWORD: &str = "the-password-of-the-application";
    let mut cluster = Cluster::plan(3);
    cluster.secret = Some(SecretFile::generate_for(Algorithm::P256));
    let (old, new) = (cluster.secret_file().secret().clone(), Secret::generate_for(Algorithm::P384));
    cluster.spawn_all();
    let (ca, secret) = (cluster.secret_file().ca_path(), cluster.secret_file().path());
    assert_eq!(cluster.root(1).ask(&format!("ACL SETUSER app on >{PASSWORD} ~app:* +@all")), "+OK");
    let mut loads = [
        Load::start(&cluster, "app:", |plain| plain.ca_file(&ca).login("app", PASSWORD)),
        Load::start_with_all_commands(&cluster, "root:", |plain| plain.secret_file(&secret)),
    ];
    let mut old_root = cluster.root(1);
    let mut application = Client::tls(cluster.address(1), cluster.secret_file());
    assert_eq!(application.ask(&format!("AUTH app {PASSWORD}")), "+OK");

    for (lines, serves_old, serves_new) in [
        (&[&old, &new][..], (true, true), (false, true)),
        (&[&new, &old], (false, true), (true, true)),
        (&[&new], (false, false), (true, true)),
    ] {
        assert_eq!(old_root.ask("ACL WHOAMI"), "root");
        rotate(&mut cluster, lines);
        for node in 1..=3 {
            assert_eq!(
                [serves(&cluster, node, &old), serves(&cluster, node, &new)],
                [serves_old, serves_new]
            );
        }
        loads.iter_mut().for_each(Load::wait_for_progress);
    }
    assert!(old_root.is_closed(), "its password was removed");
    assert_eq!(application.ask("ACL WHOAMI"), "app");

    // A node that has missed the rotation stays outside, until it gets the file.
    let can_stop = ["--secret-file", secret.to_str().expect("text"), "can-stop"];
    poll("can-stop", || (quorate(&cluster, 3, &can_stop).code == Some(0)).then_some(()));
    cluster.stop(3);
    let mut missed = SecretFile::generate();
    missed.replace(&[&old]);
    let rotated = cluster.secret.replace(missed);
    let logged = cluster.log(1).len();
    cluster.spawn(3);
    poll("the refusal", || cluster.log(1)[logged..].contains("another secret").then_some(()));
    assert!(cluster.client(3).ask("READY").starts_with("-LOADING"));
    cluster.secret.as_mut().expect("a secret").replace(&[&new]);
    cluster.wait_ready(3);
    loads.into_iter().for_each(Load::finish);
    drop(rotated);
}

#[test]
fn a_broken_secret_file_keeps_the_old_secret() {
    let cluster = Cluster::start_secured(1);
    let (path, old, new) = (cluster.secret_file().path(), cluster.secret_file().secret(), Secret::generate());
    let assert_logged = |text: &str| {
        poll(text, || cluster.log(1).contains(text).then_some(()));
        wait_for(&cluster, 1, BROKEN, 1);
        assert_eq!((serves(&cluster, 1, old), metric(&cluster, 1, RELOADS)), ((true, true), 0));
    };
    assert_eq!(metric(&cluster, 1, BROKEN), 0);
    replace_file(&path, "");
    assert_logged("is not valid: it is empty");
    replace_file(&path, &(new.to_file_text() + &old.to_file_text()[..40]));
    assert_logged("line 2 has 35 digits");
    fs::remove_file(&path).unwrap();
    assert_logged("No such file");
    let url = format!("quorate://root:{}@{}", old.root_password(), cluster.address(1));
    let can_stop = quorate(&cluster, 1, &["--url", &url, "can-stop"]);
    assert!(can_stop.err.contains("could not restart"), "{}", can_stop.err);

    replace_file(&path, &new.to_file_text());
    wait_for(&cluster, 1, BROKEN, 0);
    assert_eq!([serves(&cluster, 1, old), serves(&cluster, 1, &new)], [(false, false), (true, true)]);
    let log = cluster.log(1);
    let change =
        format!("the secret has changed: this node signs with the fingerprint {}", new.fingerprints()[0]);
    assert!(log.contains(&change) && log.matches("ERROR").count() == 3, "{log}");
}

#[test]
fn a_renewed_certificate_is_taken_only_together_with_its_key() {
    let [Some(first), Some(second), Some(third)] =
        ["ed25519", "rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-384"].map(CertificateFiles::generate)
    else {
        return;
    };
    // As in Kubernetes: each file is a link through `..data`, and that link is replaced.
    let volume = Scratch::new();
    let link = |target: &Path, name: &str| {
        symlink(target, volume.path().join("next")).unwrap();
        fs::rename(volume.path().join("next"), volume.path().join(name)).unwrap();
    };
    link(first.directory(), "..data");
    let mut cluster = Cluster::plan_secured(1);
    let mut command = cluster.command(1);
    for (flag, name) in [("--tls-cert", "tls.crt"), ("--tls-key", "tls.key")] {
        link(&Path::new("..data").join(name), name);
        command.arg(flag).arg(volume.path().join(name));
    }
    cluster.spawn_with(1, command);
    cluster.wait_ready(1);
    let shown = |cluster: &Cluster| {
        let is_shown = |files: &&CertificateFiles| {
            verifies(cluster, 1, Trust::CaFile(&files.path("ca.pem")), "localhost")
        };
        [&first, &second, &third].iter().position(is_shown)
    };
    assert_eq!(shown(&cluster), Some(0));
    link(second.directory(), "..data");
    wait_for(&cluster, 1, RELOADS, 1);
    assert_eq!(shown(&cluster), Some(1));

    // The broken pair does not delay the change of the secret.
    fs::copy(third.path("tls.crt"), second.path("tls.crt")).unwrap();
    let new = Secret::generate();
    cluster.secret.as_mut().unwrap().replace(&[&new]);
    wait_for(&cluster, 1, BROKEN, 1);
    wait_for(&cluster, 1, RELOADS, 2);
    assert_eq!((shown(&cluster), serves(&cluster, 1, &new)), (Some(1), (true, true)));
    poll("the log line", || {
        cluster.log(1).contains("does not belong to the first certificate").then_some(())
    });

    fs::copy(third.path("tls.key"), second.path("tls.key")).unwrap();
    wait_for(&cluster, 1, BROKEN, 0);
    assert_eq!(shown(&cluster), Some(2));
}

#[test]
fn a_secret_from_a_pipe_is_read_once() {
    let (mut cluster, secret) = (Cluster::plan(1), Secret::generate());
    let Some(own) = CertificateFiles::generate("ed25519") else { return };
    let pipe = own.path("pipe");
    assert!(Command::new("mkfifo").args(["-m", "600"]).arg(&pipe).status().unwrap().success());
    let mut command = cluster.command(1);
    command.args(["--initial-quorum=majority", "--secret-file"]).arg(&pipe);
    command.arg("--tls-cert").arg(own.path("tls.crt")).arg("--tls-key").arg(own.path("tls.key"));
    cluster.spawn_with(1, command);
    fs::write(pipe, secret.to_file_text()).unwrap();
    assert_eq!(serves(&cluster, 1, &secret), (true, true));
    // A second read of the pipe would wait for ever, and hide this.
    fs::remove_file(own.path("tls.key")).unwrap();
    wait_for(&cluster, 1, BROKEN, 1);
}
