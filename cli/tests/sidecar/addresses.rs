//! Where the server listens.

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

fn assert_port_without_a_host_is_reached_at(host: &str) {
    let place = Place::new();
    let replica = place.serve_on_port("a", &["serve", "--name", "jobs", "--listen", ":0"]);
    let Server::Tcp(address) = &replica.server else { unreachable!("it has a port") };
    let (_, port) = address.rsplit_once(':').unwrap();
    assert_eq!(Server::Tcp(format!("{host}:{port}")).get("/livez").status, 200);
}

#[test]
fn port_without_a_host_has_ipv4() {
    assert_port_without_a_host_is_reached_at("127.0.0.1");
}

#[test]
#[ignore = "needs IPv6 on the loopback interface"]
fn port_without_a_host_has_ipv6() {
    assert_port_without_a_host_is_reached_at("[::1]");
}
