//! A simulated on-call operator, who runs only the commands in a section of the runbook.
//!
//! A test selects a command by a `part` of its text, and gets the section's first command that contains that part.

use std::cell::RefCell;
use std::io::Write;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Instant;

use dynamo_elector_rig::cli::aws::Call;
use dynamo_elector_rig::cli::{Done, finish, finish_on_terminal, start_on_terminal};

use crate::site::{NAME, OPERATOR_KEY, Site, eventually, report};

/// The operator must know the cause of an incident after this many commands.
const MAX_COMMANDS_TO_CAUSE: usize = 2;

/// A code span within a sentence is a command or a Prometheus query if it begins with one of these prefixes.
const INLINE_PREFIXES: [&str; 7] =
    ["dynamo-elector ", "curl ", "aws ", "gdb ", "last_over_time(", "sum by ", "leader_election_fencing_token{"];

/// The path of the AWS CLI.
static AWS_CLI: LazyLock<String> = LazyLock::new(|| {
    let mut tool = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/tool"));
    tool.arg("aws");
    finish(tool).ok().stdout.trim().to_owned()
});

pub(crate) struct Operator {
    /// The text of the runbook section that the operator follows.
    section: String,
    /// The runbook's placeholders, such as `NAME`, with their values.
    placeholders: Vec<(&'static str, String)>,
    /// The commands in `section` that the test has run.
    used: RefCell<Vec<String>>,
}

pub(crate) fn runbook() -> String {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/runbook.md")).unwrap()
}

pub(crate) fn anchor_of(section: &str) -> String {
    let heading = section.lines().next().unwrap().trim_start_matches(['#', ' ']);
    heading.to_lowercase().replace(' ', "-").replace(',', "")
}

/// The texts between single backticks.
pub(crate) fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    let outside_blocks = text.split("```").step_by(2);
    outside_blocks.flat_map(|prose| prose.split('`').skip(1).step_by(2))
}

/// The commands in the `sh` blocks of a section, followed by the commands in its sentences.
pub(crate) fn commands_in(section: &str) -> Vec<String> {
    let section = section.replace("\\\n", "");
    let blocks = section.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let in_blocks = blocks.flat_map(str::lines).map(str::trim).filter(|line| !line.is_empty());

    let is_command = |span: &&str| INLINE_PREFIXES.iter().any(|prefix| span.starts_with(prefix));
    let in_sentences = code_spans(&section).filter(is_command);
    in_blocks.chain(in_sentences).map(str::to_owned).collect()
}

#[track_caller]
fn section(anchor: &str) -> String {
    match runbook().split("\n##").find(|section| anchor_of(section) == anchor) {
        Some(section) => section.to_owned(),
        None => panic!("the runbook has no section {anchor}"),
    }
}

impl Operator {
    /// Opens the runbook at this anchor. `owner` is the replica whose log and server the operator looks at.
    #[track_caller]
    pub(crate) fn at(anchor: &str, site: &Site, owner: &str) -> Self {
        Self { section: section(anchor), placeholders: Vec::new(), used: RefCell::default() }
            .with("NAME", NAME)
            .with("LOG", &format!("{owner}.log"))
            .with("ADDRESS", site.address(owner))
    }

    /// Gives a value to one of the runbook's placeholders.
    pub(crate) fn with(mut self, placeholder: &'static str, value: &str) -> Self {
        self.placeholders.push((placeholder, value.to_owned()));
        self
    }

    #[track_caller]
    pub(crate) fn follow_link(&mut self, anchor: &str) {
        assert!(self.section.contains(&format!("](#{anchor})")), "no link to {anchor} in {}", self.section);
        self.section = section(anchor);
        self.used.get_mut().clear();
    }

    /// The commands of the current runbook section, with their placeholders filled in.
    fn commands(&self) -> Vec<String> {
        let mut commands = commands_in(&self.section);
        for command in &mut commands {
            for (placeholder, value) in &self.placeholders {
                *command = command.replace(placeholder, value);
            }
        }
        commands
    }

    /// Returns the runbook section's first command that contains `part`. The caller must run the command, because
    /// `assert_ran_all` assumes from now on that it has run.
    #[must_use]
    #[track_caller]
    pub(crate) fn command(&self, part: &str) -> String {
        let commands = self.commands();
        let Some(command) = commands.iter().find(|command| command.contains(part)) else {
            panic!("no command contains {part:?}: {commands:#?}");
        };
        self.used.borrow_mut().push(command.clone());
        command.clone()
    }

    #[track_caller]
    pub(crate) fn run(&self, site: &Site, part: &str) -> Done {
        run(site, &self.command(part))
    }

    /// Runs a command on a terminal, and answers its question with yes.
    #[track_caller]
    pub(crate) fn run_and_confirm(&self, site: &Site, part: &str) -> Done {
        let (process, mut terminal) = start_on_terminal(site.shell(&self.command(part)));
        writeln!(terminal, "y").unwrap();
        finish_on_terminal(process, &terminal)
    }

    /// Repeats a command until its stdout contains `expected`.
    #[track_caller]
    pub(crate) fn run_until(&self, site: &Site, part: &str, expected: &str) -> Done {
        eventually(expected, || {
            let done = self.run(site, part);
            if done.stdout.contains(expected) { Ok(done) } else { Err(done) }
        })
    }

    /// Repeats a Prometheus query until its result has a series of the replica `owner`.
    #[track_caller]
    pub(crate) fn query_until_listed(&self, site: &Site, part: &str, owner: &str) {
        eventually(part, || {
            let series = site.prometheus().query(&self.command(part));
            if series.iter().any(|labels| labels["instance"] == site.address(owner)) { Ok(()) } else { Err(series) }
        });
    }

    /// Runs the commands of the section from the top, until one line of their output has all texts of `cause`. The
    /// runbook must explain the first of these texts, and no command may change the table.
    #[track_caller]
    pub(crate) fn assert_finds_cause(&self, site: &Site, cause: &[&str]) {
        assert!(runbook().contains(cause[0]), "the runbook does not explain {:?}", cause[0]);

        let mut outputs = Vec::new();
        for (index, command) in self.commands().iter().take(MAX_COMMANDS_TO_CAUSE).enumerate() {
            let _earlier_calls = site.aws.calls();
            let done = self.run(site, command);
            for call in site.aws.calls().iter().filter(|call| call.signer == OPERATOR_KEY) {
                assert!(is_harmless(call), "`{command}` may change the table: {call:?}");
            }

            let mut lines = done.stdout.lines().chain(done.stderr.lines());
            if lines.any(|line| cause.iter().all(|text| line.contains(text))) {
                report(&format!("step {} names the cause", index + 1));
                return;
            }
            outputs.push(done);
        }
        panic!("{cause:?} is not in {outputs:#?}");
    }

    /// Checks that the drill has used each command of the section. `coverage.rs` searches the sources for calls of this
    /// method, so `anchor` must be a literal.
    #[track_caller]
    pub(crate) fn assert_ran_all(&self, anchor: &str) {
        assert_eq!(anchor_of(&self.section), anchor);
        for command in self.commands() {
            assert!(self.used.borrow().contains(&command), "{anchor}: `{command}` has not run");
        }
    }
}

/// Whether a request leaves the table as it is.
fn is_harmless(call: &Call) -> bool {
    let is_read = call.action.starts_with("Describe") || ["GetItem", "Scan"].contains(&call.action.as_str());
    // The test writes of `dynamo-elector doctor` change nothing, because no item meets their condition.
    let is_probe = call.body.to_string().contains("attribute_not_exists(doctorProbe)");
    is_read || is_probe
}

/// Runs any command line with the operator's access key, and prints the line with its output.
pub(crate) fn run(site: &Site, line: &str) -> Done {
    let line = match line.strip_prefix("aws ") {
        Some(arguments) => format!("'{}' {arguments}", *AWS_CLI),
        None => line.to_owned(),
    };
    let mut shell = site.shell(&line);
    shell.env("AWS_ACCESS_KEY_ID", OPERATOR_KEY).env("AWS_DEFAULT_REGION", "eu-west-1");

    let start = Instant::now();
    let done = finish(shell);
    let seconds = start.elapsed().as_secs();
    report(&format!("$ {line}\n{}{}({} after {seconds} s)", done.stdout, done.stderr, done.code));
    done
}
