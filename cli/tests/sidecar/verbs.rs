//! Requests that change something, and requests that are too large.

use dynamo_elector_rig::checks::{assert_matches, case};
use dynamo_elector_rig::cli::Place;

use crate::support::assert_status;

const VERBS: [&str; 4] = ["/v1/hand-off", "/v1/resign", "/v1/pause", "/v1/resume"];

#[test]
fn verbs_need_the_token() {
    let place = Place::new();
    let token_file = place.path().join("token");
    std::fs::write(&token_file, "secret\n").unwrap();
    let options = ["serve", "--listen", "127.0.0.1:0", "--drain", "0s", "--name", "jobs", "--api-token-file"];
    let replica = place.serve_on_port("a", &[&options[..], &[token_file.to_str().unwrap()]].concat());
    replica.wait_for_status("/leader", 200);
    let post = |path: &str, headers: &str| replica.server.send(&format!("POST {path}"), headers).unwrap();

    for path in VERBS {
        for (headers, status) in [
            ("", 401),
            ("Authorization: Bearer wrong\r\n", 401),
            ("Authorization: Bearer \r\n", 401),
            ("Authorization: Basic secret\r\n", 401),
            ("Host: evil.example\r\nAuthorization: Bearer secret\r\n", 421),
        ] {
            let _case = case!(path, headers);
            assert_status(&post(path, headers), status);
        }
    }
    assert_eq!(replica.server.get("/leader").status, 200, "a refused request has ended the term");

    // A text editor may save the file with a byte order mark. Each of these contents encodes the API token `ab`.
    for (encoding, content) in [
        ("UTF-8", &b"\xef\xbb\xbfab\r\n"[..]),
        ("UTF-16LE", b"\xff\xfea\0b\0\r\0\n\0"),
        ("UTF-16BE", b"\xfe\xff\0a\0b"),
        ("UTF-16LE, after `echo >> FILE`", b"\xff\xfea\0b\0\n"),
    ] {
        let _case = case!(encoding);
        std::fs::write(&token_file, content).unwrap();
        assert_status(&post("/v1/resume", "Authorization: Bearer ab\r\n"), 202);
    }

    // A new API token replaces the old token immediately.
    std::fs::write(&token_file, "other").unwrap();
    let with_new_token = "Authorization: Bearer other\r\n";
    assert_status(&post("/v1/pause", "Authorization: Bearer secret\r\n"), 401);
    assert_status(&post("/v1/pause", with_new_token), 202);
    replica.wait_for_status("/leader", 503);
    assert_status(&post("/v1/hand-off", with_new_token), 409);
    assert_status(&post("/v1/resume", with_new_token), 202);
    replica.wait_for_status("/leader", 200);
}

#[test]
fn without_a_token_file_only_the_socket_has_verbs() {
    let place = Place::new();

    let on_port = place.serve_on_port("a", &["serve", "--listen", "127.0.0.1:0", "--name", "jobs"]);
    for path in VERBS {
        let response = on_port.server.send(&format!("POST {path}"), "Authorization: Bearer \r\n").unwrap();
        assert_eq!(response.status, 401, "{path}");
    }

    let on_socket = place.serve("b", &["--name", "other"]);
    assert_status(&on_socket.server.post("/v1/pause"), 202);
}

#[test]
fn large_requests_are_refused() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs"]);
    let post = |headers: &str| replica.server.send("POST /v1/resume", headers);

    assert_status(&post("Content-Length: 5000\r\n").unwrap(), 413);
    // The server stops reading when the headers exceed its limit, so the connection may close before the client has
    // read the response.
    for headers in [format!("X-Large: {}\r\n", "x".repeat(20_000)), "X-Many: x\r\n".repeat(100)] {
        assert_matches!(post(&headers).map(|response| response.status), Ok(431) | Err(_));
    }

    assert_status(&post("").unwrap(), 202);
}
