//! Where the server listens.

use std::io::Write;
use std::net::TcpStream;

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

const READS: [&str; 8] =
    ["/", "/leader", "/metrics", "/v1/status", "/v1/history/jobs", "/v1/token", "/ui/", "/ui/election?name=jobs"];

fn leader_on(place: &Place, address: &str) -> Serving {
    let replica = place.serve_on_port("a", &["serve", "--name", "jobs", "--listen", address]);
    replica.wait_for_status("/leader", 200);
    replica
}

#[track_caller]
fn status_for_host(replica: &Serving, path: &str, host: &str) -> u16 {
    let headers = format!("Host: {host}\r\nX-Forwarded-Host: localhost\r\nX-Forwarded-For: 127.0.0.1\r\n");
    replica.server.send(&format!("GET {path}"), &headers).unwrap().status
}

#[test]
fn web_page_cannot_read_a_loopback_server_by_its_own_name() {
    let place = Place::new();
    let replica = leader_on(&place, "127.0.0.1:0");

    let hosts = [
        "evil.example:4040",
        "localhost.evil.example",
        "127.0.0.1.evil.example",
        "a.internal.example",
        "evil.example.",
    ];
    for host in hosts {
        for path in READS {
            assert_eq!(status_for_host(&replica, path, host), 421, "{path} for {host}");
        }
    }
}

#[test]
fn each_command_on_loopback_refuses_a_public_name_with_the_remedy_for_proxies() {
    for line in [
        "ui --listen 127.0.0.1:0",
        "serve e --listen localhost:0",
        "run e --http 127.0.0.1:0 -- sleep 600",
        "run e --shards 1 --http 127.0.0.1:0 -- sleep 600",
        "cron e crontab --http 127.0.0.1:0",
    ] {
        let _case = case!(line);
        let place = Place::with_table();
        place.write("crontab", "@manually true\n");
        let _process = place.logged(place.command(line));
        let announcement = place.wait_for_line("output", "http://");
        let address = announcement.split("http://").nth(1).unwrap().split(['/', ' ']).next().unwrap();

        let response = Server::Tcp(address.to_owned()).send("GET /ui/", "Host: evil.example\r\n").unwrap();

        assert_status(&response, 421);
        assert_contains(&response.body, "a proxy must send the header `Host: localhost`");
    }
}

#[test]
fn loopback_server_answers_a_request_without_a_host() {
    let place = Place::new();
    let replica = leader_on(&place, "127.0.0.1:0");
    let mut stream = TcpStream::connect(tcp_address(&replica)).unwrap();

    stream.write_all(b"GET /leader HTTP/1.0\r\n\r\n").unwrap();

    assert_contains(std::io::read_to_string(stream).unwrap(), " 200 OK\r\n");
}

#[test]
fn loopback_server_takes_no_change_under_a_private_name() {
    let place = Place::new();
    place.write("token", "secret");
    let replica = place.serve_on_port("a", &["serve", "jobs", "--listen", "127.0.0.1:0", "--api-token-file", "token"]);

    for (host, status) in [("my_upstream", 421), ("app.localhost", 421), ("a.internal", 421), ("localhost", 202)] {
        let headers = format!("Host: {host}\r\nAuthorization: Bearer secret\r\n");
        assert_eq!(replica.server.send("POST /v1/pause", &headers).unwrap().status, status, "{host}");
    }
}

#[test]
fn loopback_server_answers_private_names_and_all_probes() {
    let place = Place::new();
    let replica = leader_on(&place, "127.0.0.1:0");

    for host in
        ["127.0.0.1:4040", "[::1]", "LOCALHOST", "my_upstream", "app.localhost", "Host.Docker.Internal:4040", ""]
    {
        for path in READS {
            assert_eq!(status_for_host(&replica, path, host), 200, "{path} for {host}");
        }
    }
    for path in ["/livez", "/healthz", "/readyz", "/startupz"] {
        assert_eq!(status_for_host(&replica, path, "service.example"), 200, "{path}");
    }
}

#[test]
fn other_listeners_answer_any_name() {
    let places = [Place::new(), Place::new()];
    let on_all_interfaces = leader_on(&places[0], "0.0.0.0:0");
    let on_socket = places[1].serve("a", &["--name", "jobs"]);
    on_socket.wait_for_status("/leader", 200);

    for replica in [on_all_interfaces, on_socket] {
        for path in READS {
            assert_eq!(status_for_host(&replica, path, "service.example"), 200, "{path} on {:?}", replica.server);
        }
    }
}
