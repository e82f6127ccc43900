//! Behaviours in which Darwin differs from Linux. `darwin.c` imitates them.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Server, finish};
use rustix::process::Signal;

/// Compiles `darwin.c` with one of its macros, and returns the value for `LD_PRELOAD`.
pub(crate) fn imitate(place: &Place, behaviour: &str) -> PathBuf {
    place.write("darwin.c", include_str!("darwin.c"));
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-D", behaviour, "-o", "darwin.so", "darwin.c"]).current_dir(place.path());
    finish(compiler).ok();
    place.path().join("darwin.so")
}

/// The job fails after 4,001 bytes of output, which `cron` writes to the stdin of the hook `--on-failure`. The hook
/// reads its stdin in the first case, and does not in the second.
#[test]
fn input_of_a_hook_does_not_block_cron_on_a_small_pipe() {
    for (hook, told) in [("cat | wc -c >> told", "4001"), ("echo unread >> told; sleep 100", "unread")] {
        let place = Place::new();
        place.write("crontab", "@every 1s sh job\n");
        place.write("job", "printf '%4000s\\n' ''; exit 1");
        let mut command = place.command("cron e crontab --portable-guard --hook-timeout 3s --drain 0s");
        command.args(["--on-failure", hook]).env("LD_PRELOAD", imitate(&place, "SMALL_PIPES"));
        let mut cron = place.logged(command);

        place.wait_for_line("told", told);
        cron.signal(Signal::TERM);
        assert_eq!(cron.code(), 0, "{hook}");
    }
}

#[test]
fn file_in_the_place_of_the_socket_is_named() {
    let place = Place::with_table();
    place.write("notes", "kept\n");
    let mut ui = place.command("ui --listen unix:notes");
    ui.env("LD_PRELOAD", imitate(&place, "FILE_IS_NO_SOCKET"));

    let refused = finish(ui);
    assert!(refused.stderr.contains("is not a socket"), "{refused:?}");
    assert_eq!(place.lines("notes"), ["kept"]);
}

/// On Darwin, setting up the socket of a client that has gone fails. If the server paused for 50 ms after each such
/// failure, the pauses would add up to 100 s.
#[test]
fn clients_that_have_gone_do_not_delay_others() {
    const CLIENTS: usize = 2_000;

    for address in ["unix:socket", "127.0.0.1:0"] {
        let place = Place::new();
        let mut serve = place.command(&format!("serve --name e --listen {address}"));
        serve.env("LD_PRELOAD", imitate(&place, &format!("GONE_CLIENTS={CLIENTS}")));
        let _serve = place.logged(serve);
        let announcement = place.wait_for_line("output", "HTTP on");
        let server = match announcement.split_once("http://") {
            Some((_, address)) => Server::Tcp(address.to_owned()),
            None => Server::Unix(place.path().join("socket")),
        };

        let start = Instant::now();
        for _ in 0..CLIENTS {
            let response = server.send("GET /livez", "");
            assert!(response.is_err(), "{address}: a client that has gone got {response:?}");
            assert!(start.elapsed() < Duration::from_secs(40), "{address}: the server pauses");
        }
        assert_eq!(server.get("/livez").status, 200, "{address}");
    }
}
