//! Runs the static binary from a release archive as PID 1 in an otherwise empty root directory.
//!
//! `.ci/run` builds no archive. The release workflow runs these tests, and so can you:
//! `RELEASE_ARCHIVE="$(packaging/build)" cargo test --test packaging -- --ignored archive::`

use std::net::UdpSocket;
use std::process::{Command, Stdio};

use dynamo_elector_rig::checks::{assert_contains, assert_matches, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, children, finish, wait_until};
use rustix::process::{Signal, kill_process};

/// The loopback address of the test's DNS server.
const NAME_SERVER: &str = "127.0.47.53";

/// Verifies the archive's checksum, unpacks the archive into the folder of `root`, and checks its documents.
#[track_caller]
fn unpack(root: &Place) {
    let archive =
        std::env::var("RELEASE_ARCHIVE").expect("set RELEASE_ARCHIVE to the path that packaging/build prints");
    let script = r#"(cd "${0%/*}" && sha256sum --check "$0.sha256") && tar -xzf "$0" && mkdir proc"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, &archive]).current_dir(root.path());
    finish(command).ok();

    for file in ["share/man/man1/dynamo-elector-cron.1", "share/bash-completion/completions/dynamo-elector"] {
        assert!(root.lines(file).iter().any(|line| line.contains("cron")), "{file} does not mention `cron`");
    }
    let notices = root.lines("share/doc/dynamo-elector/NOTICES");
    for component in ["musl", "aws-lc-sys ", "tokio "] {
        assert!(notices.iter().any(|line| line.starts_with(component)), "NOTICES lacks {component}");
    }
}

/// The unpacked program in a new PID namespace, with `root` as its root directory.
fn as_pid_1(root: &Place, line: &str) -> Command {
    let mut command = Command::new("/usr/bin/unshare");
    command.args(["--map-current-user", "--pid", "--kill-child", "--mount-proc", "--root=.", "/bin/dynamo-elector"]);
    command.args(line.split(' ')).current_dir(root.path()).stdin(Stdio::null());
    command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

#[test]
#[ignore = "needs RELEASE_ARCHIVE, and busybox-static"]
fn archive_runs_an_election_a_crontab_and_shards() {
    struct Case {
        line: &'static str,
        /// What each run of the command prints.
        output: &'static str,
        runs: usize,
    }
    // The only command in an empty root is the program itself.
    let cases = [
        Case { line: "run --name e -- /bin/dynamo-elector --version", output: "dynamo-elector 0.", runs: 2 },
        Case { line: "run --name e --shards 3 -- /bin/dynamo-elector --version", output: "dynamo-elector 0.", runs: 3 },
        Case { line: "cron --name e crontab", output: "ran e", runs: 2 },
    ];

    for Case { line, output, runs } in cases {
        let _case = case!(line);
        let root = Place::new();
        unpack(&root);
        if line.starts_with("cron") {
            // The jobs of a crontab need a shell.
            let mut copy = Command::new("cp");
            copy.args(["/bin/busybox", "bin"]).current_dir(root.path());
            finish(copy).ok();
            root.write("crontab", "CRON_TZ=Asia/Tokyo\n* * * * * * * echo ran $ELECTION_NAME\n");
        }

        let mut unshare = root.logged(as_pid_1(&root, &format!("--embedded locks.db --timing fast {line}")));
        let is_from_a_run = |logged: &&String| logged.contains(output);
        wait_until("the runs", || root.lines("output").iter().filter(is_from_a_run).count() >= runs);

        let program = children(unshare.pid())[0];
        let status = std::fs::read_to_string(format!("/proc/{program}/status")).unwrap();
        let pids = status.lines().find(|field| field.starts_with("NSpid:")).unwrap();
        assert!(pids.ends_with("\t1"), "the program is not PID 1 of its namespace: {pids}");

        // The exit status is 143 if SIGTERM has killed the command, or has stopped `dynamo-elector` while no command
        // was running.
        kill_process(program, Signal::TERM).unwrap();
        assert_matches!(unshare.code(), 0 | 143);
    }
}

/// A DNS server that gives each name the IPv4 address 127.0.0.1, except for the names in the domain `search`. All other
/// queries get a response without an address.
fn serve_dns(socket: &UdpSocket) {
    const FLAGS: std::ops::Range<usize> = 2..4;
    const RESPONSE_WITHOUT_ERROR: [u8; 2] = [0x81, 0x80];
    const ANSWER_COUNT: usize = 7;
    const TYPE_A_CLASS_IN: [u8; 4] = [0, 1, 0, 1];
    /// A pointer to the name in the query, type A, class IN, a lifetime of 60 s, and an address of four bytes.
    const LOOPBACK_RECORD: [u8; 16] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1];

    let mut buffer = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut buffer) {
        let query = &buffer[..length];
        let is_in_search_domain = query.windows(6).any(|label| label == b"search");

        let mut response = query.to_vec();
        response[FLAGS].copy_from_slice(&RESPONSE_WITHOUT_ERROR);
        if query.ends_with(&TYPE_A_CLASS_IN) && !is_in_search_domain {
            response[ANSWER_COUNT] = 1;
            response.extend(LOOPBACK_RECORD);
        }
        socket.send_to(&response, client).unwrap();
    }
}

#[test]
#[ignore = "needs RELEASE_ARCHIVE, and the right to listen on port 53"]
fn archive_resolves_a_name_and_speaks_tls() {
    let aws = Aws::start();
    let dns_socket = UdpSocket::bind((NAME_SERVER, 53)).unwrap();
    std::thread::spawn(move || serve_dns(&dns_socket));
    unpack(&aws.table);
    let write_resolv_conf =
        |options: &str| aws.write("etc/resolv.conf", &format!("nameserver {NAME_SERVER}\n{options}"));
    write_resolv_conf("");
    aws.assume("candidate");
    let without_ca_bundle = |line: &str| {
        let endpoint = format!("--region eu-west-1 --endpoint-url https://dynamodb.test:{}", aws.port);
        let mut command = as_pid_1(&aws.table, &format!("{endpoint} {line}"));
        command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
        command
    };
    let run = |line: &str| {
        let mut command = without_ca_bundle(line);
        command.env("AWS_CA_BUNDLE", "/ca.pem");
        finish(command)
    };

    run("run --name billing --on-success exit -- /bin/dynamo-elector --version").ok();
    assert_eq!(aws.table.state("billing"), "released");
    assert_contains(run("doctor billing --role candidate --self-test").stdout, "ok      pause");

    let untrusted = finish(without_ca_bundle("status billing")).ends_with(2);
    assert_contains(untrusted.stderr, "certificate");

    // A name with at least `ndots` dots skips the search domains. Exit status 1 means that the table has responded.
    write_resolv_conf("search search\noptions ndots:1\n");
    run("status billing").ends_with(1);

    // With `ndots:5`, the default in a Kubernetes pod, musl's resolver tries the search domain first, and gives up when
    // the response has no address.
    write_resolv_conf("search search\noptions ndots:5\n");
    assert_contains(run("status billing").ends_with(2).stderr, "DNS has no address");
}
