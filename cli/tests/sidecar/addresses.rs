//! Where the server listens.

use std::net::TcpListener;

use dynamo_elector_rig::cli::{Place, Server, program};
use rustix::process::Signal;

#[test]
fn file_in_the_place_of_the_socket_is_kept() {
    let place = Place::new();
    let file = place.path().join("a.sock");
    let mut replica = place.serve("a", &["--name", "jobs", "--drain", "0s"]);
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, "notes").unwrap();
    replica.signal(Signal::TERM);
    replica.ended();
    let arguments = ["--embedded", "missing/locks.db", "ui", "--listen", "unix:a.sock"];
    let refused = program().current_dir(place.path()).args(arguments).output().unwrap();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "notes");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is not a socket"), "{refused:?}");
}

#[test]
fn usual_spellings_listen_on_this_machine_alone() {
    let place = Place::new();
    for (name, address) in [("a", "localhost:0"), ("b", "0"), ("c", "http://LOCALHOST:0/ ")] {
        let replica = place.serve_on_port(name, &["serve", "--name", name, "--listen", address]);
        assert!(matches!(&replica.server, Server::Tcp(address) if address.starts_with("127.0.0.1:")), "{address}");
    }
}

#[test]
fn port_without_a_host_has_both_versions_of_ip() {
    let place = Place::new();
    let replica = place.serve_on_port("a", &["serve", "--name", "jobs", "--listen", ":0"]);
    let Server::Tcp(address) = &replica.server else { unreachable!("it has a port") };
    let (_, port) = address.rsplit_once(':').unwrap();
    for host in ["127.0.0.1", "[::1]"].iter().filter(|host| TcpListener::bind(format!("{host}:0")).is_ok()) {
        assert_eq!(Server::Tcp(format!("{host}:{port}")).get("/livez").status, 200, "{host}");
    }
}
