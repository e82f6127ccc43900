//! Commands, flags, variables, routes, JSON fields and metrics of the baseline, which `.ci/baseline` names, still work.
//!
//! Each test runs `dynamo-elector` and describes its interface as a list of one-line facts, such as a flag's name or a
//! JSON field's type. `cli/tests/data/interface` has the baseline's lists, and `breaks.txt` there names each line that is
//! broken on purpose. For a new baseline, take the lists that the tests write to `target/tmp`, without the lines that depend
//! on timing, and empty `breaks.txt`.

mod clients;
mod cron;
mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dynamo_elector_rig::checks::assert_lacks;
use dynamo_elector_rig::cli::{Place, Running, Server, program, wait_for, wait_until};
use dynamo_elector_rig::stored::fixture;
use rustix::process::Signal;
use serde_json::Value;

/// This build's public interface as a test has observed it, with one line per flag, JSON field, metric and so on.
#[derive(Default)]
struct Facts(BTreeSet<String>);

impl Facts {
    fn add(&mut self, fact: String) {
        self.0.insert(fact);
    }

    /// Records the path of each JSON field, and the type of each value but `null`.
    fn add_json(&mut self, path: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.add_json(&format!("{path}.{name}"), field);
                }
            }
            Value::Array(elements) => {
                for element in elements {
                    self.add_json(&format!("{path}[]"), element);
                }
            }
            Value::Null => self.add(path.to_owned()),
            Value::Bool(_) => self.add(format!("{path} boolean")),
            Value::Number(_) => self.add(format!("{path} number")),
            Value::String(_) => self.add(format!("{path} text")),
        }
    }

    /// Runs a command. Records its exit status, and the fields of the JSON documents that it prints.
    fn add_command(&mut self, folder: &Path, line: &str) {
        let output = command(folder, line).output().unwrap();

        self.add(format!("{line}: {}", output.status));
        for stream in [&output.stdout, &output.stderr] {
            for document in serde_json::Deserializer::from_slice(stream).into_iter().map_while(Result::ok) {
                self.add_json(&format!("{line}: "), &document);
            }
        }
    }

    /// Sends a request. Records the status of the response, and its fields if the body is JSON.
    fn add_request(&mut self, server: &Server, request: &str) {
        let response = server.send(request, "").unwrap();

        self.add(format!("{request}: {}", response.status));
        if let Ok(document) = serde_json::from_str(&response.body) {
            self.add_json(&format!("{request}: "), &document);
        }
    }

    /// Sends a `GET` request for each of the paths, which are separated by blanks.
    fn add_get_requests(&mut self, server: &Server, paths: &str) {
        for path in paths.split(' ') {
            self.add_request(server, &format!("GET {path}"));
        }
    }

    /// Records the name and type of each metric in `/metrics`.
    fn add_metrics(&mut self, server: &Server) {
        let metrics = server.get("/metrics").body;
        for name_and_type in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            self.add(format!("metric {name_and_type}"));
        }
    }

    /// Waits until `dynamo-elector` has run `sh variables NAME`, which saves its environment to `NAME.env`. Records the
    /// names of the variables that `dynamo-elector` has set for that script, and returns the variables.
    fn add_variables(&mut self, folder: &Path, name: &str) -> BTreeMap<String, String> {
        let environment = wait_for(name, || std::fs::read_to_string(folder.join(format!("{name}.env"))).ok());

        let mut variables = BTreeMap::new();
        for (variable, value) in environment.lines().filter_map(|line| line.split_once('=')) {
            if variable.starts_with("ELECTION_") || variable.starts_with("JOB_") {
                self.add(format!("variable of {name}: {variable}"));
                variables.insert(variable.to_owned(), value.to_owned());
            }
        }
        variables
    }

    /// Records the flags in the help of a command and of its subcommands. `verbs` names the command with a trailing
    /// space, such as `"table "`, and is empty for the top level.
    fn add_help(&mut self, verbs: &str) {
        let output = program().args(verbs.split_whitespace()).arg("-h").output().unwrap();
        let help = String::from_utf8(output.stdout).unwrap();
        // A line that is indented further continues the previous line.
        let help = help.replace("\n        ", " ");

        let mut section = "";
        for line in help.lines() {
            let entry: Vec<&str> = line.split_whitespace().collect();
            match entry[..] {
                _ if !line.starts_with(' ') => section = line,
                [] | ["help", ..] => {}
                [subcommand, ..] if section.starts_with("Commands") => {
                    self.add(format!("{verbs}{subcommand}"));
                    self.add_help(&format!("{verbs}{subcommand} "));
                }
                _ => self.add_flag(verbs, &entry),
            }
        }
    }

    /// Records the spellings of a flag, and its environment variable, default and possible values. `entry` is the
    /// flag's help text, split into words.
    fn add_flag(&mut self, verbs: &str, entry: &[&str]) {
        // The variable, default and possible values are recorded under the flag's long spelling, which comes last.
        let mut name = "ARGUMENT";
        for spelling in entry.iter().take_while(|word| word.starts_with('-')) {
            name = spelling.trim_end_matches([',', '.']);
            self.add(format!("{verbs}{name}"));
        }

        // The help has notes in brackets, such as `[env: NAME=]` or `[possible values: go, java]`.
        for after_bracket in entry.join(" ").split('[').skip(1) {
            let note = after_bracket.split([']', '=']).next().unwrap();
            let Some((kind, values)) = note.split_once(": ") else { continue };
            for value in values.split(", ") {
                self.add(format!("{verbs}{name} {kind}: {value}"));
            }
        }
    }

    /// Checks that this build has everything in the baseline's file `list`, except for exactly the intended breaks. Also
    /// saves this build's version of that file for the next baseline.
    #[track_caller]
    fn assert_has_baseline(&self, list: &str) {
        self.save(list);

        let baseline = std::fs::read_to_string(interface_data().join(list)).unwrap();
        assert!(!baseline.is_empty(), "the baseline's list {list} is empty");
        let missing: BTreeSet<&str> = baseline.lines().filter(|fact| !self.has(fact)).collect();

        let breaks = std::fs::read_to_string(interface_data().join("breaks.txt")).unwrap();
        let prefix = format!("{list}: ");
        let intended: BTreeSet<&str> = breaks.lines().filter_map(|line| line.strip_prefix(&prefix)).collect();

        let accidental = &missing - &intended;
        assert!(accidental.is_empty(), "gone or changed in {list}, and not named in breaks.txt: {accidental:#?}");
        let unbroken = &intended - &missing;
        assert!(unbroken.is_empty(), "named in breaks.txt for {list}, and not broken: {unbroken:#?}");
    }

    /// Whether this build still has `wanted`, such as a flag or JSON field of the baseline. A field that was
    /// `null` may now have any value, so a line also matches if it appends a type, a field or an array element.
    fn has(&self, wanted: &str) -> bool {
        let mut continuations = self.0.iter().filter_map(|fact| fact.strip_prefix(wanted));
        continuations.any(|rest| rest.is_empty() || rest.starts_with([' ', '.', '[']))
    }

    /// Writes the recorded lines to `target/tmp/{list}`. A global flag is listed once, and not again per subcommand.
    fn save(&self, list: &str) {
        let mut text = String::new();
        for fact in &self.0 {
            let repeats_global_flag = fact.find(" -").is_some_and(|blank| self.0.contains(&fact[blank + 1..]));
            if !repeats_global_flag {
                text.push_str(fact);
                text.push('\n');
            }
        }
        std::fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join(list), text).unwrap();
    }
}

/// The folder with the baseline's lists and its crontab.
fn interface_data() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/interface")
}

/// Returns a command that runs `dynamo-elector` with JSON output on the table in `folder`.
fn command(folder: &Path, line: &str) -> Command {
    let mut command = program();
    command.current_dir(folder).env("DYNAMO_ELECTOR_EMBEDDED", "locks.db").env("DYNAMO_ELECTOR_JSON", "true");
    command.args(line.split(' '));
    command
}

/// Runs a command, and returns the JSON document that it prints.
fn json_output(folder: &Path, line: &str) -> Value {
    let output = command(folder, line).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{line}: {error}, {output:?}"))
}

/// A folder with a table that `commit` has written, and with the script `variables`, which saves its environment.
pub(crate) fn stored_table(commit: &str) -> Place {
    let place = Place::new();
    std::fs::copy(fixture(&format!("{commit}.db")), place.file()).unwrap();
    place.write("variables", "env > $1.$$ && mv $1.$$ $1.env");
    place
}

/// Starts a leader and the holder of a lock. The holders in the stored tables are dead, so without these processes
/// `list` would show no leader.
fn start_living_holders(place: &Place) -> [Running; 2] {
    let start_holder = |line: &str, name: &str| {
        let mut holder = command(place.path(), line);
        holder.stderr(Stdio::null());
        let holder = Running::start(holder);
        wait_until("the holder", || place.run(&["status", name]).code == 0);
        holder
    };

    let leader = start_holder("run led --advertise here -- sleep 600", "led");
    let lock_holder = start_holder("lock locked -- sleep 600", "locked");
    [leader, lock_holder]
}

/// Starts a process that serves on the Unix socket `socket`, and waits until the server is ready. The output of the
/// process goes to the file `stdout`.
fn start_server(folder: &Path, mut command: Command) -> (Running, Server) {
    command.stdout(File::create(folder.join("stdout")).unwrap()).stderr(Stdio::null());
    let process = Running::start(command);

    let server = Server::Unix(folder.join("socket"));
    wait_until("the server", || server.send("GET /readyz", "").is_ok_and(|response| response.status == 200));
    (process, server)
}

#[test]
fn released_flags_exist() {
    let mut facts = Facts::default();
    facts.add_help("");
    facts.assert_has_baseline("flags.txt");

    // The help of a subcommand leaves out some global flags, but the subcommand must accept them.
    let released = include_str!("../data/interface/flags.txt");
    let global_flags = released.lines().filter(|line| line.starts_with("--") && !line.contains(' '));
    for flag in global_flags.filter(|flag| *flag != "--version") {
        let output = program().args(["status", flag]).output().unwrap();
        assert_lacks(String::from_utf8(output.stderr).unwrap(), "unexpected argument");
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn released_commands_work_on_stored_data() {
    let place = stored_table("1c65297");
    let _holders = start_living_holders(&place);
    let mut facts = Facts::default();

    for line in [
        "status paused",
        "status absent",
        "list",
        "history election",
        "doctor --name absent",
        "doctor --name released --role lock-user",
        "table check",
        "table create",
        "table policy candidate --name e --account 123456789012",
        "jobs jobs list",
        "jobs jobs pause fails --reason test",
        "jobs jobs resume fails",
        "jobs jobs trigger fails",
        "jobs jobs trigger absent",
        "jobs jobs backfill fails 1970-01-01T00:01:00Z 1970-01-01T00:02:00Z",
        "resume paused",
        "pause paused --reason test --yes",
        "unlock held --yes",
        "repair election --yes --above 7",
        "retire released --yes",
    ] {
        facts.add_command(place.path(), line);
    }

    // These lines print the environment of a supervised command.
    for line in ["lock k -- env", "lock k --slots 2 -- env", "run --name e --on-success exit --token-file token -- env"]
    {
        let output = command(place.path(), line).output().unwrap();
        let environment = String::from_utf8(output.stdout).unwrap();
        for (variable, _value) in environment.lines().filter_map(|assignment| assignment.split_once('=')) {
            if variable.starts_with("ELECTION_") {
                facts.add(format!("{line}: {variable}"));
            }
        }
    }

    facts.assert_has_baseline("commands.txt");
}

#[test]
fn dead_leader_is_shown_and_unlocked_as_released() {
    let place = stored_table("98569609");
    let mut facts = Facts::default();

    for line in [
        "status election",
        "history absent",
        "list absent",
        "unlock held --yes --fencing-token 7",
        "unlock held --yes --holder another",
        "unlock held --yes --fencing-token 1 --holder writer",
    ] {
        facts.add_command(place.path(), line);
    }

    facts.assert_has_baseline("dead.txt");
}

#[test]
fn hooks_get_released_variables() {
    struct Case {
        verb: &'static str,
        options: &'static str,
        /// The hooks in the order in which they first run.
        hooks: &'static [&'static str],
    }
    let all_hooks = &["on-elected", "check", "on-lost"];
    let cases = [
        Case { verb: "run", options: "--http unix:socket --check-every 100ms", hooks: all_hooks },
        Case { verb: "serve", options: "--listen unix:socket --drain 100ms --check-every 100ms", hooks: all_hooks },
        Case { verb: "cron", options: "--http unix:socket crontab", hooks: &["on-elected", "on-lost"] },
    ];
    let mut facts = Facts::default();

    for Case { verb, options, hooks } in cases {
        let place = stored_table("894a76c");
        let folder = place.path();
        place.write("crontab", "CRON_TZ=UTC\n@yearly true");
        let mut leader = command(folder, &format!("{verb} --name e --timing aggressive --token-file token {options}"));
        leader.args(hooks.iter().map(|hook| format!("--{hook}=sh variables {verb}-{hook}")));
        if verb == "run" {
            leader.args(["--", "sleep", "1000"]);
        }
        let (mut leader, _) = start_server(folder, leader);

        for hook in hooks {
            if *hook == "on-lost" {
                leader.signal(Signal::TERM);
                leader.code();
            }
            facts.add_variables(folder, &format!("{verb}-{hook}"));
        }
    }

    facts.assert_has_baseline("hooks.txt");
}

#[test]
fn released_routes_work() {
    let place = Place::new();
    let folder = place.path();
    let serve = |owner| place.serve(owner, &["--name", "e", "--drain", "100ms", "--advertise", "http://localhost"]);
    let one = serve("one");
    one.wait_for_status("/leader", 200);
    let two = serve("two");
    let mut facts = Facts::default();

    // The commands move the leadership three times, so the first sidecar reports each kind of event.
    let mut events = one.server.events("/v1/events", None);
    let snapshot = events.next().unwrap();
    facts.add_json("event snapshot: ", &snapshot.data);
    for line in ["status e", "is-leader e --owner one", "hand-off e", "resign e", "transfer e --to two"] {
        facts.add_command(folder, line);
    }
    let mut unseen_kinds = BTreeSet::from(["demoted", "released", "leader_changed", "elected"]);
    while !unseen_kinds.is_empty() {
        let event = events.next().unwrap();
        unseen_kinds.remove(event.kind.as_str());
        facts.add_json(&format!("event {}: ", event.kind), &event.data);
    }
    facts.add_json("changes: ", &one.server.get(&format!("/v1/changes?after={}&wait=1s", snapshot.id)).json());

    let mut watch = Running(command(folder, "watch e").stdout(Stdio::piped()).spawn().unwrap());
    let watch_lines = BufReader::new(watch.0.stdout.take().unwrap()).lines();
    let mut changes = watch_lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    facts.add_json("watch: ", &changes.next().unwrap());

    two.wait_for_status("/leader", 200);
    let paths = "/ /leader /primary /follower /replica /livez /healthz /readyz /startupz /metrics /v1/status /v1/elections \
        /v1/elections/e /v1/elections/absent /v1/history/e /v1/token /v1/leader/address /ui /ui/ /ui/election?name=e \
        /ui/live.js /ui/style.css /ui/icon.svg";
    facts.add_get_requests(&two.server, paths);
    facts.add_metrics(&two.server);

    // The operator's requests change the leader again, so `watch` also prints a change with a previous leader.
    for action in ["transfer?to=one&", "hand-off?", "pause?", "resume?"] {
        let accepted = two.server.post(&format!("/v1/operator/{action}name=e&by=operator&reason=test"));
        assert_eq!(accepted.status, 202, "{accepted:?}");
        let ended_request = wait_for(action, || {
            let request = two.server.get(accepted.header("location")?).json();
            request["ended_ms_ago"].is_number().then_some(request)
        });
        facts.add_json("operator's request: ", &ended_request);
    }
    facts.add_json("watch: ", &changes.find(|change| !change["previous"].is_null()).unwrap());

    facts.add_request(&one.server, "POST /v1/pause");
    for path in ["/v1/hand-off", "/v1/resign", "/v1/resume"] {
        wait_until(path, || two.server.post(path).status == 202);
    }

    facts.assert_has_baseline("routes.txt");
}
