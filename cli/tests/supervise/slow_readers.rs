//! A reader of stdout or stderr that is slow, late or stalled holds up no result, and loses nothing in silence.

use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::thread::JoinHandle;
use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, case};
use dynamo_elector_rig::cli::{Place, Running, exit, wait_until};
use rustix::io::{ioctl_fionbio, ioctl_fionread};
use rustix::process::Signal;

use crate::cron_support::wait_for_job;
use crate::support::{has_file, output};

/// Longer than the 10 s after which `cron` drops output for a reader that takes nothing.
const LONG_STALL: Duration = Duration::from_secs(13);

/// A blocking pipe that is full of empty lines.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b'\n'; 4_096]).is_ok() {}
    ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

/// Starts `cron` with its log in the file `output`, and triggers its only job, which has this command.
fn start_job(place: &Place, command: &str, stdout: impl Into<Stdio>) -> Running {
    place.write("crontab", &format!("#: name=j\n@manually {command}"));
    let mut cron = place.command("cron e crontab");
    cron.stdout(stdout).stderr(std::fs::File::create(place.path().join("output")).unwrap());
    let cron = Running::start(cron);

    wait_for_job(place, "j");
    place.run("jobs e trigger j").ok();
    cron
}

/// Reads the lines that are not empty in a thread, until all writers have closed the stream.
fn read_lines(reader: impl Read + Send + 'static) -> JoinHandle<Vec<String>> {
    std::thread::spawn(|| BufReader::new(reader).lines().map(Result::unwrap).filter(|line| !line.is_empty()).collect())
}

/// Stops `cron` after the end of its job's command, and returns the lines of `reader`.
fn lines_until_exit(place: &Place, mut cron: Running, reader: impl Read + Send + 'static) -> Vec<String> {
    let lines = read_lines(reader);
    place.wait_for_line("output", "command ended");
    cron.signal(Signal::TERM);
    assert_eq!(cron.code(), 0);
    lines.join().unwrap()
}

#[track_caller]
fn assert_all_numbers(lines: &[String], count: usize) {
    assert_eq!(lines.len(), count);
    for (number, line) in (1..).zip(lines) {
        assert_eq!(*line, format!("j: {number}"));
    }
}

/// The sum of the numbers that precede `what` in the log.
fn sum_of_counts(log: &str, what: &str) -> usize {
    let texts_before = log.lines().filter_map(|line| line.split_once(what));
    texts_before.map(|(text, _)| text.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

#[test]
fn runs_end_and_reach_the_hook_while_nobody_reads() {
    let place = Place::new();
    place.write("crontab", "@every 1s echo last words; exit 3");
    let (_reader, writer) = full_pipe();
    let mut cron = place.command("cron e crontab --on-failure");
    cron.arg("echo sending; cat >> reports").stdout(writer.try_clone().unwrap()).stderr(writer);

    let _cron = Running::start(cron);

    wait_until("the reports of three runs", || place.lines("reports").len() >= 3);
    assert_eq!(place.lines("reports")[0], "last words");
}

#[test]
fn exit_waits_for_a_late_reader() {
    let place = Place::new();
    let (reader, writer) = full_pipe();
    let mut cron = start_job(&place, "seq 5000; : > done", writer);
    wait_until("the end of the command", || has_file(&place, "done"));

    cron.signal(Signal::TERM);
    std::thread::sleep(Duration::from_secs(2));
    let lines = read_lines(reader);

    assert_eq!(cron.code(), 0);
    assert_all_numbers(&lines.join().unwrap(), 5_000);
}

#[test]
fn non_blocking_stdout_gets_all_lines() {
    let (pipe_reader, pipe_writer) = std::io::pipe().unwrap();
    let (socket_reader, socket_writer) = UnixStream::pair().unwrap();
    let streams: [(&str, OwnedFd, OwnedFd); 2] =
        [("pipe", pipe_reader.into(), pipe_writer.into()), ("socket", socket_reader.into(), socket_writer.into())];

    for (kind, reader, writer) in streams {
        let _case = case!(kind);
        let place = Place::new();
        ioctl_fionbio(&writer, true).unwrap();

        let cron = start_job(&place, "seq 50000", writer);
        wait_until("the first lines", || ioctl_fionread(&reader).unwrap() > 0);
        std::thread::sleep(Duration::from_secs(1));

        assert_all_numbers(&lines_until_exit(&place, cron, std::fs::File::from(reader)), 50_000);
    }
}

#[test]
fn query_waits_for_a_full_non_blocking_stdout() {
    let place = Place::new();
    place.write("crontab", "@hourly true\n".repeat(50).as_str());
    let (reader, writer) = full_pipe();
    ioctl_fionbio(&writer, true).unwrap();
    let mut command = place.command("cron crontab --dry-run");
    command.stdout(writer);

    let mut dry_run = Running::start(command);
    std::thread::sleep(Duration::from_millis(500));
    let lines = read_lines(reader);

    assert_eq!(dry_run.code(), 0);
    assert_eq!(lines.join().unwrap().iter().filter(|line| line.starts_with("true-")).count(), 50);
}

/// The reader takes less than a page of the pipe in all, so no write of `cron` completes meanwhile.
#[test]
#[ignore = "long: the gate runs it"]
fn reader_that_takes_a_few_bytes_loses_nothing() {
    let place = Place::new();
    let (mut reader, writer) = full_pipe();
    let cron = start_job(&place, ": > began; seq 300000; : > done", writer);
    wait_until("the command", || has_file(&place, "began"));

    for _ in 0..LONG_STALL.as_secs() {
        reader.read_exact(&mut [0; 10]).unwrap();
        std::thread::sleep(Duration::from_secs(1));
    }

    assert!(!has_file(&place, "done"), "the command has not waited, so its output is in memory or lost");
    assert_all_numbers(&lines_until_exit(&place, cron, reader), 300_000);
}

#[test]
#[ignore = "long: the gate runs it"]
fn output_for_a_stalled_reader_is_dropped_and_counted() {
    const LINES: usize = 500_000;
    let place = Place::new();
    let (reader, writer) = full_pipe();
    let cron = start_job(&place, &format!("seq {LINES}"), writer);

    place.wait_for_line("output", "command ended");
    let lines = lines_until_exit(&place, cron, reader);

    let dropped = sum_of_counts(&output(&place), " lines of output of job j were dropped");
    assert_eq!(lines.len() + dropped, LINES);
    assert_in_range("the bytes that were queued", lines.concat().len(), ..2 << 20);
}

#[test]
fn late_reader_of_the_log_gets_the_errors_and_a_count_of_the_rest() {
    const VARIABLES: usize = 999;
    let place = Place::new();
    // Each variable causes a warning about its `$`. A warning has the crontab's long path, so they overflow the queue.
    let warned: String = (0..VARIABLES).map(|number| format!("V=$X{number}\n")).collect();
    place.write("crontab", &format!("{warned}#: name=bill\n@every 1s exit 3"));
    let path = format!("{}crontab", "./".repeat(1_000));
    let (reader, writer) = full_pipe();
    let mut command = place.with_timing("economy").command(&["cron", "e", &path, "--on-failure", ": > $JOB_FAILURE"]);
    command.stderr(writer);
    let mut cron = Running::start(command);
    wait_until("the failure", || has_file(&place, "failed"));

    let failed_at = jiff::Timestamp::now();
    let lines = read_lines(reader);
    cron.signal(Signal::TERM);
    cron.ended();

    let log = lines.join().unwrap().join("\n");
    let first_error = log.lines().find(|line| line.contains("ERROR") && line.contains("exit code 3")).unwrap();
    let logged_at: jiff::Timestamp = first_error.split(' ').next().unwrap().parse().unwrap();
    assert_in_range("the time of the first error", logged_at, ..=failed_at);
    let warnings = log.matches("$ is not expanded").count();
    assert_in_range(
        "the dropped lines",
        sum_of_counts(&log, " log lines were dropped"),
        (VARIABLES - warnings).max(1)..,
    );
}

#[test]
fn service_starts_and_stops_with_a_full_stderr() {
    for (line, code) in [
        ("run e --http unix:socket -- sh work", exit::BY_SIGTERM),
        ("run e --shards 1 --http unix:socket -- sh work", 0),
        ("run e --metrics emf -- sh work", exit::BY_SIGTERM),
        // `1M` causes a warning while the options are parsed.
        ("run e --max-term 1M -- sh work", exit::BY_SIGTERM),
        ("cron e crontab --drain 0 --http unix:socket", 0),
        ("serve e --listen unix:socket --on-elected :>began", 0),
    ] {
        let _case = case!(line);
        let place = Place::new();
        place.write("work", ": > began; exec sleep 600");
        place.write("crontab", "@every 1s exec sh work");
        let (_reader, writer) = full_pipe();
        let mut command = place.command(line);
        command.stderr(writer);

        let mut service = Running::start(command);
        wait_until("the work", || has_file(&place, "began"));
        service.signal(Signal::TERM);

        assert_eq!(service.code(), code);
    }
}

#[test]
fn last_error_waits_for_a_late_reader() {
    let place = Place::new();
    let (reader, writer) = full_pipe();
    let mut command = place.command("lock k -- no-such-program");
    command.stderr(writer);

    let mut lock = Running::start(command);
    std::thread::sleep(Duration::from_secs(2));
    let lines = read_lines(reader);

    assert_eq!(lock.code(), 127);
    assert_contains(lines.join().unwrap().concat(), "no-such-program");
}

#[test]
#[cfg(target_os = "linux")]
fn stdout_that_cannot_be_written_is_one_error_and_stops_no_command() {
    let full_disk = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let closed_pipe = std::io::pipe().unwrap().1;

    for (stdout, cause) in [(Stdio::from(full_disk), "No space left"), (closed_pipe.into(), "Broken pipe")] {
        let _case = case!(cause);
        let place = Place::new();
        let mut cron = start_job(&place, "seq 5000 && echo >> finished", stdout);
        place.wait_for_line("output", "command ended");

        cron.signal(Signal::TERM);

        assert_eq!(cron.code(), 0);
        assert!(has_file(&place, "finished"));
        assert_eq!(output(&place).matches(&format!("stdout can't be written: {cause}")).count(), 1);
    }
}
