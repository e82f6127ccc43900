//! Requests that change something, and requests that are too large.

use dynamo_elector_rig::cli::Place;

const VERBS: [&str; 4] = ["/v1/hand-off", "/v1/resign", "/v1/pause", "/v1/resume"];

#[test]
fn verbs_need_the_token() {
    let place = Place::new();
    let file = place.path().join("token");
    std::fs::write(&file, "secret\n").unwrap();
    let options = ["serve", "--listen", "127.0.0.1:0", "--drain", "0s", "--name", "jobs", "--api-token-file"];
    let replica = place.serve_on_port("a", &[&options[..], &[file.to_str().unwrap()]].concat());
    replica.wait_for_status("/leader", 200);
    let send = |path: &str, headers: &str| replica.server.send(&format!("POST {path}"), headers).unwrap().status;

    for path in VERBS {
        for headers in
            ["", "Authorization: Bearer wrong\r\n", "Authorization: Bearer \r\n", "Authorization: Basic secret\r\n"]
        {
            assert_eq!(send(path, headers), 401, "{path} {headers}");
        }
        assert_eq!(send(path, "Host: evil.example\r\nAuthorization: Bearer secret\r\n"), 421, "{path}");
    }
    assert_eq!(replica.server.get("/leader").status, 200, "none of them had an effect");

    for saved in [&b"\xef\xbb\xbfab\r\n"[..], b"\xff\xfea\0b\0\r\0\n\0", b"\xfe\xff\0a\0b"] {
        std::fs::write(&file, saved).unwrap();
        assert_eq!(send("/v1/resume", "Authorization: Bearer ab\r\n"), 202, "{saved:?}");
    }

    // A new token is valid at once.
    std::fs::write(&file, "other").unwrap();
    assert_eq!(send("/v1/pause", "Authorization: Bearer secret\r\n"), 401);
    assert_eq!(send("/v1/pause", "Authorization: Bearer other\r\n"), 202);
    replica.wait_for_status("/leader", 503);
    assert_eq!(send("/v1/hand-off", "Authorization: Bearer other\r\n"), 409);
    assert_eq!(send("/v1/resume", "Authorization: Bearer other\r\n"), 202);
    replica.wait_for_status("/leader", 200);
}

#[test]
fn without_a_token_file_only_the_socket_has_verbs() {
    let place = Place::new();
    let options = ["serve", "--listen", "127.0.0.1:0", "--name", "jobs"];
    let replica = place.serve_on_port("a", &options);
    for path in VERBS {
        let response = replica.server.send(&format!("POST {path}"), "Authorization: Bearer \r\n").unwrap();
        assert_eq!(response.status, 401, "{path}");
    }
    let local = place.serve("b", &["--name", "other"]);
    assert_eq!(local.server.post("/v1/pause").status, 202);
}

#[test]
fn large_requests_are_refused() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs"]);
    let send = |headers: &str| replica.server.send("POST /v1/resume", headers).map(|response| response.status);
    assert_eq!(send("Content-Length: 5000\r\n").unwrap(), 413);
    // The server does not read the rest, so the client may see the end of the connection before the response.
    for headers in [format!("X-Large: {}\r\n", "x".repeat(20_000)), "X-Many: x\r\n".repeat(100)] {
        let result = send(&headers);
        assert!(matches!(result, Ok(431) | Err(_)), "{result:?}");
    }
    assert_eq!(send("").unwrap(), 202);
}
