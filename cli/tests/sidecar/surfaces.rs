//! One table of operators' requests, which must end alike on the command line, over HTTP, on the pages and in `top`.

use std::fs::File;
use std::io::{Read, Write};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, Server, start_on_terminal, wait_until};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Situation {
    Standby,
    Alone,
    DeadLeader,
    PlainLock,
    /// There is a standby, and the leader's work ignores the stop signal.
    LongDrain,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Surface {
    Verb,
    Http,
    Page,
    Top,
}

/// A situation, a request, its outcome, and a part of its message. `web-1` leads, and a transfer names `web-2`.
type Case = (Situation, &'static str, &'static str, &'static str);

const CASES: [Case; 25] = [
    (Situation::DeadLeader, "hand-off", "in_progress", "web-1 sends no heartbeats"),
    (Situation::DeadLeader, "resign", "in_progress", "web-1 sends no heartbeats"),
    (Situation::DeadLeader, "transfer", "refused", "web-2 did not accept"),
    (Situation::DeadLeader, "pause", "done", "the lease of web-1 has expired"),
    (Situation::DeadLeader, "resume", "done", "not paused"),
    (Situation::LongDrain, "hand-off", "in_progress", "its work has not stopped yet"),
    (Situation::LongDrain, "resign", "in_progress", "its work has not stopped yet"),
    (Situation::LongDrain, "transfer", "in_progress", "its work has not stopped yet"),
    (Situation::LongDrain, "pause", "in_progress", "the work of web-1 has not stopped yet"),
    (Situation::LongDrain, "resume", "done", "not paused"),
    (Situation::Alone, "hand-off", "overtaken", "web-1 leads again"),
    (Situation::Alone, "resign", "done", "web-1 leads, fencing token 2"),
    (Situation::Alone, "transfer", "refused", "web-2 did not accept"),
    (Situation::Alone, "pause", "done", "web-1 has stopped its work"),
    (Situation::Alone, "resume", "done", "not paused"),
    (Situation::Standby, "hand-off", "done", "web-2 leads, fencing token 2"),
    (Situation::Standby, "resign", "done", "web-2 leads, fencing token 2"),
    (Situation::Standby, "transfer", "done", "web-2 leads, fencing token 2"),
    (Situation::Standby, "pause", "done", "web-1 has stopped its work"),
    (Situation::Standby, "resume", "done", "not paused"),
    (Situation::PlainLock, "hand-off", "refused", "as a plain lock, and ignores"),
    (Situation::PlainLock, "resign", "refused", "as a plain lock, and ignores"),
    (Situation::PlainLock, "transfer", "refused", "as a plain lock, and ignores"),
    (Situation::PlainLock, "pause", "refused", "web-1 holds a plain lock"),
    (Situation::PlainLock, "resume", "done", "not paused"),
];

/// Each outcome, its exit status, and the words for it on the pages and in `top`.
const RENDERINGS: [(&str, i32, &str); 4] = [
    ("done", 0, "Done: "),
    ("in_progress", 2, "In progress: "),
    ("overtaken", 1, "Not done: "),
    ("refused", 1, "Refused: "),
];

const CONCURRENT_TRIALS: usize = 12;

fn is_offered(surface: Surface, (situation, request, ..): Case) -> bool {
    match request {
        "resign" => surface == Surface::Verb,
        "transfer" => surface != Surface::Top,
        "hand-off" => surface != Surface::Top || situation != Situation::PlainLock,
        _ => true,
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn each_request_has_the_same_outcome_on_every_surface() {
    let surfaces = [Surface::Verb, Surface::Http, Surface::Page, Surface::Top];
    let trials = CASES.into_iter().flat_map(|case| surfaces.map(|surface| (surface, case)));
    let queue = Mutex::new(trials.filter(|(surface, case)| is_offered(*surface, *case)));
    let next = || queue.lock().unwrap().next();

    let failures = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENT_TRIALS {
            scope.spawn(|| {
                while let Some((surface, case)) = next() {
                    if let Err(seen) = Trial::start(case).check(surface) {
                        failures.lock().unwrap().push(format!("{surface:?} {case:?}: {seen}"));
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{failures:#?}");
}

struct Trial {
    case: Case,
    holder: Option<Running>,
    _standby: Option<Running>,
    place: Place,
}

impl Trial {
    fn start(case: Case) -> Self {
        let (situation, request, ..) = case;
        let place = Place::new();
        place.write("token", "secret");
        place.write("work", "echo >> started; exec sleep 600");
        place.write("stubborn", "trap '' TERM; . ./work");

        let verb = match situation {
            Situation::Standby | Situation::Alone => "run e -- sh work",
            // `serve` has no guard that would release its lease.
            Situation::DeadLeader => "serve e --listen unix:leader --on-elected echo>>started",
            Situation::PlainLock => "lock e -- sh work",
            Situation::LongDrain => "run e --stop-timeout 10m -- sh stubborn",
        };
        let holder = Some(Running::start(place.command(&format!("--quiet --lease 6s --owner web-1 {verb}"))));
        place.wait_for_line("started", "");

        let mut standby = None;
        if matches!(situation, Situation::Standby | Situation::LongDrain) {
            standby = Some(place.follow(&["--owner", "web-2"], "sleep 600"));
        }
        if request == "resume" {
            place.run("pause e --yes --keep-leader").ok();
        }
        Self { case, holder, _standby: standby, place }
    }

    /// The leader dies when the surface is ready, because the pages and `top` offer no handoff after its lease.
    fn kill_dead_leader(&mut self) {
        if self.case.0 == Situation::DeadLeader {
            self.holder = None;
        }
    }

    fn check(mut self, surface: Surface) -> Result<(), String> {
        let (_, request, outcome, _) = self.case;
        let (_, code, words) = RENDERINGS.into_iter().find(|(name, ..)| *name == outcome).unwrap();
        let field = format!(r#""outcome":"{outcome}""#);
        let server = Server::Unix(self.place.path().join("socket"));

        match surface {
            Surface::Verb => self.check_verb(&field, code),
            Surface::Http => {
                let other = self.place.serve("other", &["other"]);
                self.kill_dead_leader();
                let accepted = other.server.post(&format!("/v1/operator/{request}?name=e&by=ada&to=web-2"));
                self.expect(&field, || other.server.get(accepted.header("location").unwrap()).body)
            }
            Surface::Page => {
                let _ui = self.place.logged(self.place.command("ui --listen unix:socket --api-token-file token"));
                let form = || server.send(&format!("GET /ui/operate?do={request}&name=e"), "");
                wait_until("the form", || form().is_ok_and(|form| form.body.contains(r#"name="term" value="1""#)));
                self.kill_dead_leader();
                let fields = format!("do={request}&name=e&term=1&by=ada&to=web-2&token=secret");
                assert_eq!(server.post_form("/ui/operate", "Sec-Fetch-Site: same-origin\r\n", &fields).status, 303);
                self.expect(words, || {
                    let page = server.get("/ui/election?name=e").body;
                    // A page without the notice is read again.
                    let from_notice = page.split("id=\"request-").nth(1).unwrap_or_default();
                    from_notice.split("</p>").next().unwrap().to_owned()
                })
            }
            Surface::Top => {
                let (_top, terminal) = start_on_terminal(self.place.command("top"));
                let mut screen = Screen { terminal, output: Vec::new() };
                let ready = if request == "resume" { "Paused by" } else { "web-1" };
                wait_until("the election", || screen.text().contains(ready));
                self.kill_dead_leader();
                write!(screen.terminal, "{}y", &request[..1]).unwrap();
                self.expect(words, || screen.text())
            }
        }
    }

    fn check_verb(mut self, field: &str, code: i32) -> Result<(), String> {
        let (_, request, outcome, message) = self.case;
        let options = match request {
            "transfer" => "--to web-2",
            "pause" => "--yes",
            _ => "",
        };
        let limit = if outcome == "in_progress" { "--wait 8s" } else { "" };

        self.kill_dead_leader();
        let done = self.place.run(&format!("{request} e --json {options} {limit}"));
        if done.code == code && done.stdout.contains(field) && done.stdout.contains(message) {
            return Ok(());
        }
        Err(format!("{done:?}"))
    }

    /// Waits until a surface shows the outcome and the message. Otherwise returns what it showed last.
    fn expect(&self, outcome: &str, mut read: impl FnMut() -> String) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let shown = read();
            if shown.contains(outcome) && shown.contains(self.case.3) {
                return Ok(());
            }
            if began.elapsed() > Duration::from_secs(30) {
                return Err(shown);
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }
}

struct Screen {
    terminal: File,
    output: Vec<u8>,
}

impl Screen {
    /// The words on the screen. `top` writes only the cells that change, so this replays its cursor movements.
    fn text(&mut self) -> String {
        _ = self.terminal.read_to_end(&mut self.output);
        let mut cells = [[' '; 100]; 25];
        let mut row = 0;
        let mut column = 0;
        for sequence in String::from_utf8_lossy(&self.output).split("\x1b[").skip(1) {
            let Some(end) = sequence.find(|c: char| c.is_ascii_alphabetic()) else { break };
            if let Some(position) = sequence[..=end].strip_suffix('H').and_then(|text| text.split_once(';')) {
                row = position.0.parse().unwrap();
                column = position.1.parse().unwrap();
            }
            for character in sequence[end + 1..].chars() {
                cells[row][column] = character;
                column += 1;
            }
        }
        String::from_iter(cells.concat()).split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
