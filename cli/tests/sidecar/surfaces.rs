//! An operator's request must have the same outcome on each surface: the command line, the HTTP API, the web pages and
//! `top`.

use std::fs::File;
use std::io::{Read, Write};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, Server, start_on_controlling_terminal, wait_until};

use crate::support::{assert_status, open_form};

/// The state of the election before the request. The holder is `web-1`, and a standby is `web-2`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Situation {
    Standby,
    Alone,
    DeadLeader,
    PlainLock,
    /// There is a standby, and the leader's work ignores the stop signal.
    LongDrain,
    /// Another operator has paused the election, and has let the leader stay.
    Paused,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Surface {
    Verb,
    Http,
    Page,
    Top,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Request {
    HandOff,
    Resign,
    /// A transfer to `web-2`.
    Transfer,
    Pause,
    Resume,
}

impl Request {
    fn verb(self) -> &'static str {
        match self {
            Self::HandOff => "hand-off",
            Self::Resign => "resign",
            Self::Transfer => "transfer",
            Self::Pause => "pause",
            Self::Resume => "resume",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Done,
    AlreadyPaused,
    InProgress,
    Overtaken,
    /// The pause of a lock is stored. Only scripts get a refusal.
    HolderGoesOn,
    Refused,
}

impl Outcome {
    fn json_field(self) -> &'static str {
        match self {
            Self::Done => r#""outcome":"done""#,
            Self::AlreadyPaused => r#""outcome":"already_paused""#,
            Self::InProgress => r#""outcome":"in_progress""#,
            Self::Overtaken => r#""outcome":"overtaken""#,
            Self::HolderGoesOn | Self::Refused => r#""outcome":"refused""#,
        }
    }

    fn exit_status(self) -> i32 {
        match self {
            Self::Done => 0,
            Self::Overtaken | Self::HolderGoesOn | Self::Refused => 1,
            Self::InProgress => 2,
            Self::AlreadyPaused => 3,
        }
    }

    /// How the web pages and `dynamo-elector top` label this outcome.
    fn label(self) -> &'static str {
        match self {
            Self::Done => "Done: ",
            Self::AlreadyPaused => "Not your pause: ",
            Self::InProgress => "In progress: ",
            Self::Overtaken => "Not done: ",
            Self::HolderGoesOn => "Stored: ",
            Self::Refused => "Refused: ",
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Case {
    situation: Situation,
    request: Request,
    outcome: Outcome,
    /// A part of the message that explains the outcome.
    message: &'static str,
}

const fn case(situation: Situation, request: Request, outcome: Outcome, message: &'static str) -> Case {
    Case { situation, request, outcome, message }
}

const CASES: [Case; 26] = [
    case(Situation::Paused, Request::Pause, Outcome::AlreadyPaused, "already paused by bob"),
    case(Situation::DeadLeader, Request::HandOff, Outcome::InProgress, "web-1 sends no heartbeats"),
    case(Situation::DeadLeader, Request::Resign, Outcome::InProgress, "web-1 sends no heartbeats"),
    case(Situation::DeadLeader, Request::Transfer, Outcome::Refused, "web-2 did not accept"),
    case(Situation::DeadLeader, Request::Pause, Outcome::Done, "the lease of web-1 has expired"),
    case(Situation::DeadLeader, Request::Resume, Outcome::Done, "not paused"),
    case(Situation::LongDrain, Request::HandOff, Outcome::InProgress, "its work has not stopped yet"),
    case(Situation::LongDrain, Request::Resign, Outcome::InProgress, "its work has not stopped yet"),
    case(Situation::LongDrain, Request::Transfer, Outcome::InProgress, "its work has not stopped yet"),
    case(Situation::LongDrain, Request::Pause, Outcome::InProgress, "the work of web-1 has not stopped yet"),
    case(Situation::LongDrain, Request::Resume, Outcome::Done, "not paused"),
    case(Situation::Alone, Request::HandOff, Outcome::Overtaken, "web-1 leads again"),
    case(Situation::Alone, Request::Resign, Outcome::Done, "web-1 leads, fencing token 2"),
    case(Situation::Alone, Request::Transfer, Outcome::Refused, "web-2 did not accept"),
    case(Situation::Alone, Request::Pause, Outcome::Done, "web-1 has stopped its work"),
    case(Situation::Alone, Request::Resume, Outcome::Done, "not paused"),
    case(Situation::Standby, Request::HandOff, Outcome::Done, "web-2 leads, fencing token 2"),
    case(Situation::Standby, Request::Resign, Outcome::Done, "web-2 leads, fencing token 2"),
    case(Situation::Standby, Request::Transfer, Outcome::Done, "web-2 leads, fencing token 2"),
    case(Situation::Standby, Request::Pause, Outcome::Done, "web-1 has stopped its work"),
    case(Situation::Standby, Request::Resume, Outcome::Done, "not paused"),
    case(Situation::PlainLock, Request::HandOff, Outcome::Refused, "as a plain lock, and ignores"),
    case(Situation::PlainLock, Request::Resign, Outcome::Refused, "as a plain lock, and ignores"),
    case(Situation::PlainLock, Request::Transfer, Outcome::Refused, "as a plain lock, and ignores"),
    case(Situation::PlainLock, Request::Pause, Outcome::HolderGoesOn, "paused; the holder goes on: web-1 holds"),
    case(Situation::PlainLock, Request::Resume, Outcome::Done, "not paused"),
];

const CONCURRENT_TRIALS: usize = 12;

fn is_offered(surface: Surface, case: Case) -> bool {
    match case.request {
        Request::Resign => surface == Surface::Verb,
        Request::Transfer => surface != Surface::Top,
        Request::HandOff => surface != Surface::Top || case.situation != Situation::PlainLock,
        Request::Pause | Request::Resume => true,
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn each_request_has_the_same_outcome_on_every_surface() {
    let surfaces = [Surface::Verb, Surface::Http, Surface::Page, Surface::Top];
    let trials = CASES.into_iter().flat_map(|case| surfaces.map(|surface| (surface, case)));
    let queue = Mutex::new(trials.filter(|(surface, case)| is_offered(*surface, *case)));
    let next_trial = || queue.lock().unwrap().next();

    let failures = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENT_TRIALS {
            scope.spawn(|| {
                while let Some((surface, case)) = next_trial() {
                    if let Err(shown) = Trial::start(case).check(surface) {
                        failures.lock().unwrap().push(format!("{surface:?} {case:?}: {shown}"));
                    }
                }
            });
        }
    });

    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{failures:#?}");
}

/// The processes of one case. Each `check_*` method sends the operator's request through one interface, such as the
/// HTTP API. If that interface does not show the expected outcome and message, the method returns what was shown.
struct Trial {
    case: Case,
    holder: Option<Running>,
    _standby: Option<Running>,
    place: Place,
}

impl Trial {
    fn start(case: Case) -> Self {
        let place = Place::new();
        place.write("token", "secret");
        place.write("work", "echo >> started; exec sleep 600");
        place.write("stubborn", "trap '' TERM; . ./work");

        let line = match case.situation {
            Situation::Standby | Situation::Alone | Situation::Paused => "run e -- sh work",
            // The test kills this leader, and the lease must stay unreleased. With `run` instead of `serve`, a
            // surviving guard process would release the lease.
            Situation::DeadLeader => "serve e --listen unix:leader --on-elected echo>>started",
            Situation::PlainLock => "lock e -- sh work",
            Situation::LongDrain => "run e --stop-timeout 10m -- sh stubborn",
        };
        let holder = Running::start(place.command(&format!("--quiet --lease 6s --owner web-1 {line}")));
        place.wait_for_line("started", "");

        let mut standby = None;
        if matches!(case.situation, Situation::Standby | Situation::LongDrain) {
            standby = Some(place.follow(&["--owner", "web-2"], "sleep 600"));
        }
        if case.request == Request::Resume {
            place.run("pause e --yes --keep-leader").ok();
        }
        if case.situation == Situation::Paused {
            place.run("pause e --yes --keep-leader --by bob").ok();
        }
        Self { case, holder: Some(holder), _standby: standby, place }
    }

    /// Call this immediately before sending the operator's request, because the web pages and `top` offer no handoff
    /// once the dead leader's lease has expired.
    fn kill_leader_if_case_needs_it(&mut self) {
        if self.case.situation == Situation::DeadLeader {
            self.holder = None;
        }
    }

    fn check(mut self, surface: Surface) -> Result<(), String> {
        match surface {
            Surface::Verb => self.check_verb(),
            Surface::Http => self.check_http(),
            Surface::Page => self.check_page(),
            Surface::Top => self.check_top(),
        }
    }

    fn check_verb(&mut self) -> Result<(), String> {
        let Case { request, outcome, message, .. } = self.case;
        let options = match request {
            Request::Transfer => "--to web-2",
            Request::Pause => "--yes",
            _ => "",
        };
        let time_limit = if outcome == Outcome::InProgress { "--wait 8s" } else { "" };
        self.kill_leader_if_case_needs_it();

        let done = self.place.run(&format!("{} e --json {options} {time_limit}", request.verb()));

        let has_outcome = done.code == outcome.exit_status() && done.stdout.contains(outcome.json_field());
        if has_outcome && done.stdout.contains(message) { Ok(()) } else { Err(format!("{done:?}")) }
    }

    fn check_http(&mut self) -> Result<(), String> {
        let outsider = self.place.serve("other", &["other"]);
        self.kill_leader_if_case_needs_it();

        let verb = self.case.request.verb();
        let accepted = outsider.server.post(&format!("/v1/operator/{verb}?name=e&by=ada&to=web-2"));

        let report_path = accepted.header("location").unwrap();
        self.wait_for_outcome(self.case.outcome.json_field(), || outsider.server.get(report_path).body)
    }

    fn check_page(&mut self) -> Result<(), String> {
        let verb = self.case.request.verb();
        let _ui = self.place.logged(self.place.command("ui --listen unix:socket --api-token-file token"));
        let server = Server::Unix(self.place.path().join("socket"));
        let path = format!("/ui/operate?do={verb}&name=e");
        let form = || server.send(&format!("GET {path}"), "");
        wait_until("the form", || form().is_ok_and(|form| form.body.contains(r#"name="term" value="1""#)));
        let fields = format!("{}&by=ada&to=web-2&token=secret", open_form(&server, &path));
        self.kill_leader_if_case_needs_it();

        assert_status(&server.post_form("/ui/operate", "Sec-Fetch-Site: same-origin\r\n", &fields), 303);

        self.wait_for_outcome(self.case.outcome.label(), || {
            let page = server.get("/ui/election?name=e").body;
            // The page may not have the notice about the request yet.
            let from_notice = page.split("id=\"request-").nth(1).unwrap_or_default();
            from_notice.split("</p>").next().unwrap().to_owned()
        })
    }

    fn check_top(&mut self) -> Result<(), String> {
        // `top` offers no pause while it shows one, so the other operator pauses during the confirmation.
        let is_paused_meanwhile = self.case.situation == Situation::Paused;
        if is_paused_meanwhile {
            self.place.run("resume e").ok();
        }

        let (_top, terminal) = start_on_controlling_terminal(self.place.command("top"));
        let mut screen = Screen { terminal, output: Vec::new() };
        let text_when_ready = if self.case.request == Request::Resume { "Paused by" } else { "web-1" };
        wait_until("the election", || screen.text().contains(text_when_ready));
        self.kill_leader_if_case_needs_it();

        // The key for a request is the first letter of its verb, and `y` confirms the request.
        let key = &self.case.request.verb()[..1];
        write!(screen.terminal, "{key}").unwrap();
        if is_paused_meanwhile {
            wait_until("the confirmation", || screen.text().contains("Pause e? y/N"));
            self.place.run("pause e --yes --keep-leader --by bob").ok();
        }
        write!(screen.terminal, "y").unwrap();

        self.wait_for_outcome(self.case.outcome.label(), || screen.text())
    }

    /// Waits until `read_surface` returns a text with `outcome` and the case's message. After a timeout, returns the
    /// last text as the error.
    fn wait_for_outcome(&self, outcome: &str, mut read_surface: impl FnMut() -> String) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let shown = read_surface();
            if shown.contains(outcome) && shown.contains(self.case.message) {
                return Ok(());
            }
            if began.elapsed() > Duration::from_secs(30) {
                return Err(shown);
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }
}

/// The terminal of `top`, and all that `top` has written to it.
struct Screen {
    terminal: File,
    output: Vec<u8>,
}

impl Screen {
    /// The words on the screen. `top` writes only the cells that change, so this function replays the cursor movements.
    fn text(&mut self) -> String {
        _ = self.terminal.read_to_end(&mut self.output);

        let mut cells = [[' '; 100]; 25];
        let mut row = 0;
        let mut column = 0;
        // An escape sequence ends with a letter, and text may follow. `{row};{column}H` moves the cursor.
        for part in String::from_utf8_lossy(&self.output).split("\x1b[").skip(1) {
            let Some(letter) = part.find(|character: char| character.is_ascii_alphabetic()) else { break };
            let (sequence, text) = part.split_at(letter + 1);
            if let Some((new_row, new_column)) = sequence.strip_suffix('H').and_then(|cursor| cursor.split_once(';')) {
                row = new_row.parse().unwrap();
                column = new_column.parse().unwrap();
            }
            for character in text.chars() {
                cells[row][column] = character;
                column += 1;
            }
        }
        String::from_iter(cells.concat()).split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
