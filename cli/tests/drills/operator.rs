//! Somebody on call, who runs only what a section of the runbook prints.

use std::cell::RefCell;
use std::io::Write;
use std::process::Command;
use std::sync::LazyLock;

use dynamo_elector_rig::cli::{Done, finish, finish_on_terminal, start_on_terminal};

use crate::site::{NAME, OPERATOR, Site, eventually};

/// The cause must be known after so many commands.
const MOST_STEPS: usize = 2;

/// How the commands and Prometheus queries begin that stand within a sentence.
const INLINE: [&str; 7] =
    ["dynamo-elector ", "curl ", "aws ", "gdb ", "last_over_time(", "sum by ", "leader_election_fencing_token{"];

/// The path of the AWS CLI.
static AWS: LazyLock<String> = LazyLock::new(|| {
    let mut tool = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/tool"));
    tool.arg("aws");
    finish(tool).ok().stdout.trim().to_owned()
});

pub(crate) struct Operator {
    /// The text of the section that is being followed.
    section: String,
    /// What the words in capitals stand for.
    values: Vec<(&'static str, String)>,
    /// The commands of the section that the drill has used.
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
    text.split("```").step_by(2).flat_map(|prose| prose.split('`').skip(1).step_by(2))
}

/// The commands in the `sh` blocks of a section, and then those in its sentences.
pub(crate) fn commands_in(section: &str) -> Vec<String> {
    let section = section.replace("\\\n", "");
    let blocks = section.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let lines = blocks.flat_map(str::lines).map(|line| line.split("  # ").next().unwrap().trim());
    let inline = code_spans(&section).filter(|span| INLINE.iter().any(|start| span.starts_with(start)));
    lines.filter(|line| !line.is_empty()).chain(inline).map(str::to_owned).collect()
}

fn section(anchor: &str) -> String {
    let is_it = |section: &&str| anchor_of(section) == anchor;
    runbook().split("\n##").find(is_it).unwrap_or_else(|| panic!("the runbook has no section {anchor}")).to_owned()
}

impl Operator {
    /// Opens the runbook at this anchor. `owner` is the replica whose log and server the operator looks at.
    pub(crate) fn at(anchor: &str, site: &Site, owner: &str) -> Self {
        let values =
            vec![("NAME", NAME.into()), ("LOG", format!("{owner}.log")), ("ADDRESS", site.address(owner).into())];
        Self { section: section(anchor), values, used: RefCell::default() }
    }

    pub(crate) fn knowing(mut self, word: &'static str, value: &str) -> Self {
        self.values.push((word, value.to_owned()));
        self
    }

    pub(crate) fn follow_link(&mut self, anchor: &str) {
        assert!(self.section.contains(&format!("](#{anchor})")), "no link to {anchor} in {}", self.section);
        self.section = section(anchor);
        self.used.take();
    }

    /// The commands of the section, with their words filled in.
    fn commands(&self) -> Vec<String> {
        let fill = |line: String| self.values.iter().fold(line, |line, (word, value)| line.replace(word, value));
        commands_in(&self.section).into_iter().map(fill).collect()
    }

    /// The first command of the section with this text, which the caller must run.
    #[must_use]
    pub(crate) fn command(&self, text: &str) -> String {
        let commands = self.commands();
        let line =
            commands.iter().find(|line| line.contains(text)).unwrap_or_else(|| panic!("no {text} in {commands:#?}"));
        self.used.borrow_mut().push(line.clone());
        line.clone()
    }

    /// Asserts that the drill has used each command of this section. `coverage.rs` looks for these calls.
    pub(crate) fn has_run_all(&self, anchor: &str) {
        assert_eq!(anchor_of(&self.section), anchor);
        for command in self.commands() {
            assert!(self.used.borrow().contains(&command), "{anchor}: `{command}` has not run");
        }
    }

    /// Repeats a command until its output has the `expected` text.
    pub(crate) fn sees(&self, site: &Site, text: &str, expected: &str) -> Done {
        eventually(expected, || {
            let done = self.run(site, text);
            if done.stdout.contains(expected) { Ok(done) } else { Err(done) }
        })
    }

    /// Runs a command on a terminal, and answers its question with yes.
    pub(crate) fn confirms(&self, site: &Site, text: &str) -> Done {
        let (process, mut terminal) = start_on_terminal(site.shell(&self.command(text)));
        writeln!(terminal, "y").unwrap();
        finish_on_terminal(process, &terminal)
    }

    /// Repeats a Prometheus query until its result has this replica.
    pub(crate) fn queries(&self, site: &Site, text: &str, owner: &str) {
        eventually(text, || {
            let series = site.prometheus().query(&self.command(text));
            if series.iter().any(|labels| labels["instance"] == site.address(owner)) { Ok(()) } else { Err(series) }
        });
    }

    pub(crate) fn run(&self, site: &Site, text: &str) -> Done {
        run(site, &self.command(text))
    }

    /// Runs the commands of the section from the top, until one line of their output has all these texts. The runbook must
    /// explain the first of them, and no command may change the table.
    pub(crate) fn finds(&self, site: &Site, cause: &[&str]) {
        assert!(runbook().contains(cause[0]), "the runbook does not explain {:?}", cause[0]);
        let mut seen = Vec::new();
        for (step, line) in self.commands().iter().take(MOST_STEPS).enumerate() {
            site.aws.calls();
            let done = self.run(site, line);
            for call in site.aws.calls().iter().filter(|call| call.signer == OPERATOR) {
                let is_read =
                    call.action.starts_with("Describe") || ["GetItem", "Scan"].contains(&call.action.as_str());
                // The probes of `doctor` have a condition that no item meets.
                assert!(is_read || call.body.to_string().contains("attribute_not_exists(doctorProbe)"), "{call:?}");
            }
            let mut lines = done.stdout.lines().chain(done.stderr.lines());
            if lines.any(|line| cause.iter().all(|text| line.contains(text))) {
                return println!("[{}] step {} names the cause", std::thread::current().name().unwrap(), step + 1);
            }
            seen.push(done);
        }
        panic!("{cause:?} is not in {seen:#?}");
    }
}

pub(crate) fn run(site: &Site, line: &str) -> Done {
    let line = match line.strip_prefix("aws ") {
        Some(arguments) => format!("'{}' {arguments}", *AWS),
        None => line.to_owned(),
    };
    let (mut shell, start) = (site.shell(&line), std::time::Instant::now());
    shell.env("AWS_ACCESS_KEY_ID", OPERATOR).env("AWS_DEFAULT_REGION", "eu-west-1");
    let done = finish(shell);
    let (drill, seconds) = (std::thread::current().name().unwrap().to_owned(), start.elapsed().as_secs());
    println!("[{drill}] $ {line}\n{}{}({} after {seconds} s)", done.stdout, done.stderr, done.code);
    done
}
