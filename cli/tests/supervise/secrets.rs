//! Secrets in commands, variables and URLs appear in no log line, metric or page.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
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
fn command_line_in_place_of_a_program_is_not_repeated() {
    let place = Place::new();
    let assignment = format!("PGPASSWORD={SECRET}");
    let whole_line = format!("./dump -p{SECRET}");

    for verb in ["run", "lock"] {
        for (program, shown) in [(&assignment, "PGPASSWORD="), (&whole_line, "./dump")] {
            let _case = case!(verb, program);

            let error = place.run(&[verb, "e", "--", program.as_str()]).ends_with(127).stderr;

            assert_contains(&error, shown);
            assert_lacks(&error, SECRET);
        }
    }
}
