//! The status page behind a reverse proxy on loopback, under a path of the proxy.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;

use quorate_harness::Cluster;
use quorate_harness::users::{PASSWORD, add_user};

use super::{FROM_PAGE, json_of, login, start, status, with_full_access};

const PREFIX: &str = "/quorate/";
const PUBLIC_HOST: &str = "Host: ops.example\r\n";

/// Serves one request as nginx does: it removes the prefix, names the client, and speaks HTTP/1.0.
fn forward(listener: &TcpListener, node_port: u16, keeps_host: bool) -> io::Result<()> {
    let (mut viewer, address) = listener.accept()?;
    let mut head = String::new();
    for line in BufReader::new(&viewer).lines() {
        head += &match line? {
            line if line.is_empty() => break,
            line if head.is_empty() => line.replacen(PREFIX, "/", 1).replace("HTTP/1.1", "HTTP/1.0"),
            line if line.starts_with("Host:") && !keeps_host => format!("Host: 127.0.0.1:{node_port}"),
            line => line,
        };
        head += "\r\n";
    }
    let mut node = TcpStream::connect(("127.0.0.1", node_port))?;
    node.write_all(format!("{head}X-Forwarded-For: {}\r\n\r\n", address.ip()).as_bytes())?;
    io::copy(&mut node, &mut viewer).map(drop)
}

/// Takes a URL that is relative to the page.
fn through_proxy(cluster: &Cluster, keeps_host: bool, method: &str, url: &str, headers: &str) -> String {
    let (listener, node_port) = (TcpListener::bind("127.0.0.1:0").unwrap(), cluster.admin_port(1));
    let mut viewer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let proxy = thread::spawn(move || forward(&listener, node_port, keeps_host));
    viewer.write_all(format!("{method} {PREFIX}{url} HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    viewer.read_to_string(&mut response).unwrap();
    proxy.join().unwrap().unwrap();
    response
}

#[test]
fn a_proxy_does_not_publish_an_open_node_unless_that_is_allowed() {
    for (flags, expected) in [
        (vec![], ["403", "403"]),
        (vec!["--allow", "anonymous"], ["200", "421"]),
        (vec!["--allow", "anonymous", "--advertise", "ops.example:7411"], ["200", "200"]),
    ] {
        let mut cluster = Cluster::plan(1);
        cluster.flags = flags;
        start(&mut cluster);
        for (keeps_host, expected) in [false, true].into_iter().zip(expected) {
            let get = |url| through_proxy(&cluster, keeps_host, "GET", url, PUBLIC_HOST);
            assert_eq!([status(&get("")), status(&get("page/data"))], [expected; 2], "{:?}", cluster.flags);
            assert_eq!(status(&get("readyz")), "200");
        }
    }
}

#[test]
fn behind_a_proxy_a_user_logs_in_loads_the_page_and_acts() {
    let cluster = with_full_access(Cluster::plan_secured(1));
    add_user(&cluster, "ann", "~* +@all");
    let ann = login("ann", PASSWORD).replace("Host: any\r\n", PUBLIC_HOST);
    let get = |url: &str, headers: &str| through_proxy(&cluster, false, "GET", url, headers);
    assert!(get("", PUBLIC_HOST).contains("www-authenticate: Basic"));
    assert!(get("login", &ann).contains("location: ./\r\n"));
    let page = get("", &ann);
    let values = [" href=\"", " src=\""].into_iter().flat_map(|attribute| page.split(attribute).skip(1));
    let files =
        Vec::from_iter(values.flat_map(|rest| rest.split('"').next()).filter(|url| !url.starts_with('#')));
    assert!(files.len() >= 3, "{page}");
    for url in files {
        assert!(!url.starts_with('/') && status(&get(url, &ann)) == "200", "{url}");
    }

    let over_https = format!("{ann}{FROM_PAGE}Origin: https://ops.example\r\n");
    let over_http = format!("{ann}Quorate-Page: 1\r\nOrigin: http://ops.example\r\n");
    let pause = |keeps_host, headers| {
        through_proxy(&cluster, keeps_host, "POST", "page/action?action=pause&topic=t", headers)
    };
    for (keeps_host, headers) in [(false, &over_https), (true, &over_https), (true, &over_http)] {
        assert_eq!(json_of(&pause(keeps_host, headers)), "OK", "{headers}");
    }
    let refusal = pause(false, &over_http);
    assert!(status(&refusal) == "403" && refusal.contains("proxy must forward"), "{refusal}");
}
