//! Where the server listens.

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Server, Serving, finish, program};
use rustix::process::Signal;

use crate::support::assert_status;

#[track_caller]
fn tcp_address(replica: &Serving) -> &str {
    let Server::Tcp(address) = &replica.server else { panic!("{:?} has no port", replica.server) };
    address
}

/// A server that ends removes its socket, and a server that starts replaces a stale socket. Neither removes another
/// file.
#[test]
fn file_in_the_place_of_the_socket_is_kept() {
    let place = Place::new();
    let socket = place.path().join("a.sock");
    let mut replica = place.serve("a", &["--name", "jobs", "--drain", "0s"]);
    std::fs::remove_file(&socket).unwrap();
    std::fs::write(&socket, "notes").unwrap();

    replica.signal(Signal::TERM);
    replica.ended();
    let mut next = program();
    next.current_dir(place.path()).args(["--embedded", "missing/locks.db", "ui", "--listen", "unix:a.sock"]);
    let refused = finish(next);

    assert_eq!(std::fs::read_to_string(&socket).unwrap(), "notes");
    assert_contains(refused.stderr, "is not a socket");
}

#[test]
fn usual_spellings_listen_on_this_machine_alone() {
    let place = Place::new();
    for (name, spelling) in [("a", "localhost:0"), ("b", "0"), ("c", "http://LOCALHOST:0/ ")] {
        let _case = case!(spelling);

        let replica = place.serve_on_port(name, &["serve", "--name", name, "--listen", spelling]);

        let address = tcp_address(&replica);
        assert!(address.starts_with("127.0.0.1:"), "the server listens on {address}");
        // `tcp_address` also gives 127.0.0.1 if the server listens on all interfaces, so only the log shows the bound
        // address.
        assert_contains(place.wait_for_line(&format!("{name}.log"), "HTTP on "), "http://127.0.0.1:");
    }
}

#[track_caller]
fn assert_port_without_a_host_is_reached_at(host: &str) {
    let place = Place::new();
    let replica = place.serve_on_port("a", &["serve", "--name", "jobs", "--listen", ":0"]);

    let (_, port) = tcp_address(&replica).rsplit_once(':').unwrap();
    assert_status(&Server::Tcp(format!("{host}:{port}")).get("/livez"), 200);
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
