//! Secrets in commands, variables and URLs appear in no log line, metric or page.

use std::net::TcpListener;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, Remote, Server};

use crate::cron_support::{job, reload};
use crate::support::output;

const SECRET: &str = "hunter2";

#[test]
fn cron_shows_commands_only_in_a_dry_run() {
    let crontab = |version: u8| {
        format!(
            "TOKEN={SECRET}\n#: name=dump\n@every 1s PGPASSWORD={SECRET} false https://me:{SECRET}@db/{version}\n\
             @every 1s PGPASSWORD={SECRET} true {version}"
        )
    };

    for format in ["text", "json"] {
        let _case = case!(format);
        let remote = Remote::start();
        let place = &remote.place;
        place.write("crontab", &crontab(1));
        let hook = format!("false {SECRET}");
        let mut command = remote.command(&["cron", "e", "crontab", "-vv", "--log-format", format]);
        command.args(["--http", "unix:socket", "--on-failure", &hook]);
        command.env("AWS_SECRET_ACCESS_KEY", SECRET).env("AWS_SESSION_TOKEN", SECRET);
        let cron = place.logged(command);

        place.wait_for_line("output", "--on-failure did not report");
        reload(place, &cron, &crontab(2));

        assert_lacks(output(place), SECRET);
        assert_lacks(job(place, "dump"), SECRET);
        let server = Server::Unix(place.path().join("socket"));
        for path in ["/metrics", "/ui/jobs?name=e", "/ui/job?name=e&job=dump"] {
            let body = server.get(path).body;
            assert_contains(&body, "dump");
            assert_lacks(&body, SECRET);
        }
        assert_contains(place.run("cron crontab --dry-run").ok().stdout, SECRET);
    }
}

#[test]
fn commands_hooks_and_checks_of_other_verbs_are_not_logged() {
    let work = "-- sh -c $works";

    for (line, last_message) in [
        (format!("lock e --stop-timeout 100ms {work}"), "background processes were killed"),
        (format!("run e --on-lost $fails --check $fails --check-every 100ms {work}"), "--on-lost has ended"),
        (format!("run e --on-elected $fails {work}"), "--on-elected has ended"),
        (format!("run e --shards 1 --rebalance-delay 0 --http unix:socket {work}"), "exit code 1"),
        ("serve e --listen unix:socket --on-elected $fails".to_owned(), "--on-elected has ended"),
    ] {
        let _case = case!(line);
        let remote = Remote::start();
        let place = &remote.place;
        let mut command = remote.command(&["-vv"]);
        command.args(line.split(' ').map(|word| match word {
            "$fails" => format!("false {SECRET}"),
            // The background process is still running when the command fails, so the log names it.
            "$works" => format!("sh -c 'sleep 100; true {SECRET}' & sleep 1; false {SECRET}"),
            word => word.to_owned(),
        }));
        command.env("AWS_SECRET_ACCESS_KEY", SECRET).env("AWS_SESSION_TOKEN", SECRET).env("DB_PASSWORD", SECRET);

        let _program = place.logged(command);

        place.wait_for_line("output", last_message);
        assert_lacks(output(place), SECRET);
        if line.contains("unix:socket") {
            let server = Server::Unix(place.path().join("socket"));
            for path in ["/metrics", "/readyz", "/v1/status", "/ui/"] {
                assert_lacks(server.get(path).body, SECRET);
            }
        }
    }
}

#[test]
fn command_line_in_place_of_a_program_is_not_repeated() {
    let place = Place::new();
    let assignment = format!("PGPASSWORD={SECRET}");
    let whole_line = format!("./dump -p{SECRET}");

    for verb in ["run", "lock"] {
        for (program, shown) in [(&assignment, "PGPASSWORD="), (&whole_line, "./dump")] {
            let _case = case!(verb, program);

            let not_found = place.run(&[verb, "e", "--", program.as_str()]).ends_with(127);
            let without_dashes = place.run(&[verb, "e", program.as_str()]).ends_with(125);

            for error in [not_found.stderr, without_dashes.stderr] {
                assert_contains(&error, shown);
                assert_lacks(&error, SECRET);
            }
        }
    }
}

#[test]
fn queries_show_the_endpoint_without_its_password() {
    let aws = Aws::start();
    let host = format!("127.0.0.1:{}", aws.port);

    for (line, shown) in [
        (format!("doctor --table missing --endpoint-url http://me:{SECRET}@{host}"), host.as_str()),
        (format!("status e --endpoint-url ftp://me:{SECRET}@{host}"), host.as_str()),
        (format!("AWS_ENDPOINT_URL=me:{SECRET}@{host} status e"), "not a URL"),
    ] {
        let _case = case!(line);

        let done = aws.run(&line);

        let printed = done.stdout + &done.stderr;
        assert_contains(&printed, shown);
        assert_lacks(&printed, SECRET);
    }
}

#[test]
fn outage_is_logged_and_served_without_the_password_of_the_endpoint() {
    let aws = Aws::start();
    let place = &aws.table;
    let hangs_up = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = hangs_up.local_addr().unwrap();
    std::thread::spawn(move || hangs_up.incoming().for_each(drop));
    let mut command =
        aws.command(&format!("serve e -vv --listen unix:socket --endpoint-url http://me:{SECRET}@{host}"));
    command.current_dir(place.path());

    let _serve = place.logged(command);

    assert_contains(place.wait_for_line("output", "requests to the table are failing"), &host.to_string());
    place.wait_for_line("output", "HTTP on");
    let server = Server::Unix(place.path().join("socket"));
    for path in ["/metrics", "/readyz", "/v1/status", "/ui/", "/ui/election?name=e"] {
        let _case = case!(path);
        assert_lacks(server.get(path).body, SECRET);
    }
    assert_lacks(output(place), SECRET);
}
