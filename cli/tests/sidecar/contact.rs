//! A sidecar with `--for-clients` and no election of its own is ready once DynamoDB has responded.

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Server, wait_for, wait_until};
use dynamo_elector_rig::server::{self, Faults};

use crate::support::{assert_status, wait_until_ready};

const SERVE: &str = "serve --for-clients k --listen unix:http";

#[test]
fn sidecar_for_clients_is_not_ready_before_the_table_responds() {
    let aws = Aws::start();
    let table = server::Server::of(&Embedded::open(aws.table.file()).unwrap());
    table.hang();
    let _running = aws.table.logged(aws.command(&format!("AWS_ENDPOINT_URL={} {SERVE}", table.url())));
    let sidecar = Server::Unix(aws.home().join("http"));
    wait_for("the server", || sidecar.send("GET /livez", "").ok());

    assert_status(&sidecar.get("/readyz"), 503);
    assert_status(&sidecar.get("/startupz"), 503);
    assert_status(&sidecar.get("/livez"), 200);
    wait_until("the reason", || sidecar.get("/readyz").body.contains("DescribeTable"));

    table.set_faults(Faults::default());
    wait_until("a ready server", || sidecar.get("/readyz").status == 200);
}

#[test]
fn role_need_not_describe_the_table() {
    let aws = Aws::start();
    aws.rule(|call| call.action != "DescribeTable");

    let _running = aws.table.logged(aws.command(SERVE));

    wait_until_ready(&Server::Unix(aws.home().join("http")));
}
