//! Where the server listens.

use std::net::TcpListener;

use rustix::process::Signal;

use crate::client::Server;
use crate::program::program;
use crate::replica::Replica;

#[test]
fn file_in_the_place_of_the_socket_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a.sock");
    let mut replica = Replica::serve(folder.path(), "a", &["--name", "jobs", "--drain", "0s"]);
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, "notes").unwrap();
    replica.signal(Signal::TERM);
    replica.ended();
    let arguments = ["--embedded", "missing/locks.db", "ui", "--listen", "unix:a.sock"];
    let refused = program().current_dir(folder.path()).args(arguments).output().unwrap();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "notes");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is not a socket"), "{refused:?}");
}

#[test]
fn usual_spellings_listen_on_this_machine_alone() {
    let folder = tempfile::tempdir().unwrap();
    for (name, address) in [("a", "localhost:0"), ("b", "0"), ("c", "http://LOCALHOST:0/ ")] {
        let replica = Replica::with_port(folder.path(), name, &["serve", "--name", name, "--listen", address]);
        assert!(matches!(&replica.server, Server::Tcp(address) if address.starts_with("127.0.0.1:")), "{address}");
    }
}

#[test]
fn port_without_a_host_has_both_versions_of_ip() {
    let folder = tempfile::tempdir().unwrap();
    let replica = Replica::with_port(folder.path(), "a", &["serve", "--name", "jobs", "--listen", ":0"]);
    let Server::Tcp(address) = &replica.server else { unreachable!("it has a port") };
    let (_, port) = address.rsplit_once(':').unwrap();
    for host in ["127.0.0.1", "[::1]"].iter().filter(|host| TcpListener::bind(format!("{host}:0")).is_ok()) {
        assert_eq!(Server::Tcp(format!("{host}:{port}")).get("/livez").status, 200, "{host}");
    }
}
