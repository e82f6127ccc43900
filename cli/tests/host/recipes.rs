//! The recipes of `docs/run.md` and `docs/locks.md`, each in a container and through its second day.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use dynamo_elector_rig::cli::{children, outlive, wait_until};
use rustix::process::{Signal, kill_process};

use crate::container::{Container, Image, Root};

/// The code block with this text.
fn block(text: &str) -> &'static str {
    block_of(concat!(include_str!("../../../docs/run.md"), include_str!("../../../docs/locks.md")), text)
}

pub(crate) fn block_of(page: &'static str, text: &str) -> &'static str {
    let mut blocks = page.split("\n```").skip(1).step_by(2);
    blocks.find(|block| block.contains(text)).unwrap().split_once('\n').unwrap().1
}

/// The arguments of the program in a line of the shell, which may have single quotes.
pub(crate) fn arguments(line: &str) -> Vec<&str> {
    let parts = line.split_once("dynamo-elector ").unwrap().1.split('\'').enumerate();
    parts
        .flat_map(|(index, part)| if index % 2 == 0 { part.split_whitespace().collect() } else { vec![part] })
        .collect()
}

fn crash(container: Container) {
    outlive(&[container.pid()], || kill_process(container.pid(), Signal::KILL).unwrap());
}

/// The command crashes, and then its container. A new one works and is stopped. Returns its exit code.
fn second_day(image: &Image, arguments: &[&str], stop: Signal, wait_for_work: impl Fn(u32)) -> i32 {
    let first = image.start(arguments);
    wait_for_work(1);
    kill_process(children(children(first.pid())[0])[0], Signal::KILL).unwrap();
    wait_for_work(2);
    crash(first);
    let second = image.start(arguments);
    wait_for_work(3);
    let code = second.stop(stop);
    assert_eq!(image.place.state(arguments[1]), "released");
    code
}

fn prints_token(image: &Image) -> impl Fn(u32) {
    |token| _ = image.place.wait_for_line("output", &format!("with token {token}"))
}

#[test]
fn python_worker() {
    let image = Image::new(Root::Host);
    image.place.write("worker.py", block("# worker.py"));
    assert_eq!(second_day(&image, &arguments(block("python3 worker.py")), Signal::TERM, prints_token(&image)), 0);
}

#[test]
fn shell_script_behind_wrapper_in_empty_root() {
    let image = Image::new(Root::Busybox);
    image.build("ln -s busybox bin/sh && ln -s busybox bin/sleep");
    image.place.write("report.sh", block("# report.sh"));
    assert_eq!(second_day(&image, &arguments(block("sh report.sh")), Signal::TERM, prints_token(&image)), 143);
    image.place.wait_for_line("output", "stopping");
}

#[test]
fn container_with_npm_start() {
    let image = Image::new(Root::Host);
    image.place.write("package.json", r#"{ "scripts": { "start": "node worker.js" } }"#);
    let worker = "const work = setInterval(() => console.log('with token', process.env.ELECTION_FENCING_TOKEN), 100);
        process.on('SIGTERM', () => setTimeout(() => { console.log('drained'); clearInterval(work); }, 500));";
    image.place.write("worker.js", worker);
    let line = |name| block("ENTRYPOINT").lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let words = ["ENTRYPOINT", "CMD"].map(|name| serde_json::from_str::<Vec<&str>>(line(name)).unwrap()).concat();
    // The exit code depends on the versions of npm and the shell.
    second_day(&image, &words[1..], Signal::TERM, prints_token(&image));
    image.place.wait_for_line("output", "drained");
}

fn responds(stream: std::io::Result<impl Read + Write>) -> bool {
    let (Ok(mut stream), mut response) = (stream, String::new()) else { return false };
    _ = stream.write_all(b"GET /leader HTTP/1.0\r\nHost: localhost\r\n\r\n");
    _ = stream.read_to_string(&mut response);
    response.contains(" 200 OK")
}

#[test]
fn nginx_behind_load_balancer() {
    let image = Image::new(Root::Host);
    let folders =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path temp;")).concat();
    let server = "server { listen unix:socket; return 200; }";
    let config = format!("pid pid; error_log stderr notice; events {{}} http {{ access_log off; {folders} {server} }}");
    image.place.write("nginx.conf", &config);
    // A killed nginx leaves its socket.
    let line = block("nginx -g").replace(" :4040", " 127.0.0.1:0 --on-elected 'rm -f socket'");
    let line = line + " -p . -c nginx.conf -e stderr";
    let code = second_day(&image, &arguments(&line), Signal::QUIT, |token| {
        image.place.wait_for_line("output", &format!("leading, token {token}"));
        let address = image.place.wait_for_line("output", "HTTP on");
        wait_until("/leader", || responds(TcpStream::connect(address.rsplit(['/', ' ']).next().unwrap())));
        wait_until("nginx", || responds(UnixStream::connect(image.place.path().join("socket"))));
    });
    assert_eq!(code, 0);
    image.place.wait_for_line("output", "gracefully shutting down");

    let _detaching = image.start(&arguments(&line.replace("daemon off", "daemon on")));
    image.place.wait_for_line("output", "nginx has ended, and its background processes were killed");
}

#[test]
fn cron_line_in_empty_root() {
    let image = Image::new(Root::Busybox);
    image.build("ln -s busybox bin/sh && ln -s busybox bin/sleep && mkdir opt");
    let bill = r"#!/bin/sh\necho $ELECTION_FENCING_TOKEN >> bills\ntest -e works || sleep 100\n";
    image.build(&format!("printf '{bill}' > opt/bill && chmod 755 opt/bill"));
    // Cron removes the backslash, and its shell runs `date`.
    let line = block("0 2 * * *").split_once("dynamo-elector ").unwrap().1.replace(r"\%", "%");
    let words = std::process::Command::new("sh").args(["-c", &format!("echo {line}")]).output().unwrap().stdout;
    let today = String::from_utf8(words).unwrap();
    let start = |line: &str| image.start(&line.split_whitespace().collect::<Vec<_>>());
    let first = start(&today);
    image.place.wait_for_line("bills", "1");
    let second = start(&today);
    crash(first);
    image.place.wait_for_line("bills", "2");
    assert_eq!(second.stop(Signal::TERM), 143);
    image.place.write("works", "");
    let tomorrow = today.replace("--once 2", "--once 3");
    for line in [&today, &today, &tomorrow, &today] {
        assert_eq!(start(line).code(), 0);
    }
    assert_eq!(image.place.lines("bills"), ["1", "2", "3", "4"]);
}
