//! The released HTTP paths and metrics of `serve --for-clients` still work. Users copy the source of the sidecar's
//! client libraries into their projects, so the baseline stays in use.

use dynamo_elector_rig::cli::{Place, Server, wait_until};

use super::Facts;

/// Takes a lease, and adds the status and fields of the response to `facts`. Returns the URL path of the lease.
#[track_caller]
fn take_lease(facts: &mut Facts, server: &Server, path: &str) -> String {
    let response = server.post(path);
    facts.add(format!("POST {path}: {}", response.status));
    facts.add_json(&format!("POST {path}: "), &response.json());

    let lease = format!("/v1/leases/{}", response.json()["id"].as_str().unwrap());
    assert_eq!(response.header("location"), Some(lease.as_str()));
    lease
}

#[test]
fn released_routes_for_clients_work() {
    let place = Place::new();
    let sidecar =
        place.with_timing("default").serve("one", &["--for-clients", "customer/*", "--for-clients", "billing"]);
    let server = &sidecar.server;
    let mut facts = Facts::default();

    for (kind, name, release_query) in [("locks", "customer/7", ""), ("terms", "billing", "?failed=true")] {
        let lease = take_lease(&mut facts, server, &format!("/v1/{kind}?name={name}&wait=15s&ttl=1m"));

        // The sidecar refuses a name that is held, a name that `--for-clients` does not allow, and a missing name.
        for query in [&format!("name={name}"), "name=forbidden", "wait=1"] {
            facts.add_request(server, &format!("POST /v1/{kind}?{query}"));
        }

        // The last two steps use a lease that has ended.
        let renew = format!("POST {lease}/renew");
        let release = format!("DELETE {lease}{release_query}");
        for (step, request) in (1..).zip([&renew, &release, &release, &renew]) {
            let response = server.send(request, "").unwrap();
            let title = format!("lease of {kind}, step {step}, {}: ", request.replace(&lease, "LEASE"));
            facts.add(format!("{title}{}", response.status));
            if let Ok(document) = serde_json::from_str(&response.body) {
                facts.add_json(&title, &document);
            }
        }
    }

    // The test does not renew this semaphore permit, so its lease expires after a second.
    take_lease(&mut facts, server, "/v1/locks?name=billing&slots=2&wait=15&ttl=1");
    take_lease(&mut facts, server, "/v1/locks?name=customer/8&wait=15&ttl=1m&settle=1s");
    let one_expiry = r#"sidecar_client_failures_total{kind="expired"} 1"#;
    wait_until("the expiry of the slot", || server.get("/metrics").body.contains(one_expiry));
    facts.add_metrics(server);

    facts.assert_has_baseline("clients.txt");
}
