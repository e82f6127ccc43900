//! The sidecar that a client starts for its own process. Here that process is the test.

#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::process::Stdio;

use dynamo_elector_rig::cli::{Place, Running, wait_until};
use serde_json::Value;

struct Sidecar {
    process: Running,
    address: SocketAddr,
}

impl Sidecar {
    fn start(place: &Place) -> Self {
        let mut command = place.command(&format!("serve --for-clients * --for-process {}", std::process::id()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = Running::start(command);

        // The first line of output names an abstract socket, after one character that marks the name as abstract.
        let first_line = BufReader::new(process.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let announcement: Value = serde_json::from_str(&first_line).unwrap();
        let address = SocketAddr::from_abstract_name(&announcement["socket"].as_str().unwrap()[1..]).unwrap();
        Self { process, address }
    }

    /// Reads the response to its end, as the clients do. Returns the body, and the connection, which is still open.
    fn post(&self, path: &str) -> (Value, UnixStream) {
        let mut connection = UnixStream::connect_addr(&self.address).unwrap();
        connection.write_all(format!("POST {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();

        let mut response = String::new();
        connection.read_to_string(&mut response).unwrap();
        let (_head, body) = response.split_once("\r\n\r\n").unwrap();
        (serde_json::from_str(body).unwrap(), connection)
    }
}

/// The test renews no lease, like a client that hangs. A sidecar then keeps only a lease that was requested with
/// `settle` and without `ttl`, on a connection that is still open. The sidecar must also run with `--for-process`. The
/// leases `hung`, `term` and `dismissed` meet all these conditions, and each other lease violates one.
#[test]
fn only_a_lease_without_ttl_whose_connection_is_open_outlasts_a_hang() {
    let place = Place::with_table();
    let sidecar = Sidecar::start(&place);
    let mut dismissed = Sidecar::start(&place);
    let shared = place.serve("shared", &["--for-clients", "*"]);

    let (hung, _hung_connection) = sidecar.post("/v1/locks?name=hung&settle=0");
    let _open_connections = [
        sidecar.post("/v1/locks?name=ttl&settle=0&ttl=10"),
        // Without the parameter `settle`, an open connection does not keep the lease alive.
        sidecar.post("/v1/locks?name=untied"),
        sidecar.post("/v1/terms?name=term&settle=0&wait=10"),
        sidecar.post("/v1/terms?name=term-ttl&settle=0&wait=10&ttl=10"),
        dismissed.post("/v1/locks?name=dismissed&settle=0"),
    ];
    let _shared_connection = shared.server.open("POST /v1/locks?name=shared&settle=0", "").unwrap();
    // A client tells its sidecar to shut down by closing the sidecar's stdin.
    drop(dismissed.process.0.stdin.take());
    drop(sidecar.post("/v1/locks?name=closed&settle=0"));
    drop(sidecar.post("/v1/terms?name=term-closed&settle=0&wait=10"));

    for name in ["closed", "ttl", "untied", "term-ttl", "term-closed", "shared"] {
        wait_until(name, || place.state(name) == "released");
    }
    for name in ["hung", "term", "dismissed"] {
        assert_eq!(place.state(name), "held", "{name}");
    }
    let (renewal, _) = sidecar.post(&format!("/v1/leases/{}/renew", hung["id"].as_str().unwrap()));
    assert_eq!(renewal["stop"], false, "{renewal}");
}
