//! Scripts behave under `lock` as they do alone or under `flock`, except for the differences that `docs/locks.md`
//! lists.

mod scripts;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitStatus;
use std::time::Duration;

use dynamo_elector_rig::cli::{Bash, Caller, Place};
use scripts::{DIFFERENT, SAME, Script};

const THREADS: usize = 4;
/// The time between two control keys. Without this pause, the kernel would merge their signals, and `lock` would count
/// two presses of Ctrl-Z as one.
const KEY_INTERVAL: Duration = Duration::from_secs(1);

/// All that the user of a script can see.
#[derive(Debug, PartialEq)]
struct Observed {
    /// The exit status of the calling shell.
    status: ExitStatus,
    /// The output also has the script's exit status, if the calling shell has continued after the script.
    output: String,
    /// The content of each file whose name ends with `.out`.
    files: BTreeMap<String, String>,
}

/// Runs a script, with `wrapper` in the place of `WRAP`.
fn observe(script: &Script, caller: Caller, wrapper: &str) -> Observed {
    let place = Place::new();
    place.write("job", script.job);
    // If the wrapper is `flock`, the script's background processes inherit its lock. The `flock` at the end of the line
    // waits until those processes have exited.
    let line = format!("{}; echo next $?; flock lockfile true", script.call.replace("WRAP", wrapper));
    let mut shell = Bash::start(&place, caller, &format!("ulimit -c 0; {line}; exit"));

    if !script.keys.is_empty() {
        place.wait_for_line("ready", "");
        for (index, keys) in script.keys.split_inclusive(char::is_control).enumerate() {
            if index > 0 {
                std::thread::sleep(KEY_INTERVAL);
            }
            shell.type_keys(keys);
        }
        place.write("typed", "");
    }
    let (status, output) = shell.finish();

    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(place.path()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.ends_with(".out") {
            let text = std::fs::read_to_string(place.path().join(&name)).unwrap();
            files.insert(name, text);
        }
    }

    // The terminal sends its signal before it echoes the key, so the position of the echo in the output varies.
    Observed { status, output: output.replace("^C", "").replace("^\\", ""), files }
}

impl Observed {
    fn shows(&self, text: &str) -> bool {
        self.output.contains(text) || self.files.values().any(|file| file.contains(text))
    }
}

/// Runs a script under `script.reference` (such as `flock`) and under `lock`, and describes each comparison that fails.
/// `difference` is a text that only the run under `lock` must show. Without such a text, both runs must be equal.
fn compare(script: &Script, difference: Option<&str>) -> Vec<String> {
    let mut failures = Vec::new();
    for &caller in script.callers {
        let reference = observe(script, caller, script.reference);
        for guard in script.guards {
            let lock = format!("$E lock k {guard} {} --", script.options);
            let locked = observe(script, caller, &lock);

            let is_as_listed = match difference {
                Some(text) => locked.shows(text) && !reference.shows(text),
                None => locked == reference,
            };
            if !is_as_listed || !reference.shows(script.shows) {
                let Script { call, job, .. } = script;
                failures.push(format!("{caller:?}: {call}: {job}\n  reference: {reference:?}\n  {lock}: {locked:?}"));
            }
        }
    }
    failures
}

/// Checks the rows in several threads. `check` returns the failures of one row.
#[track_caller]
fn assert_no_failures<T: Sync>(rows: &[T], check: impl Fn(&T) -> Vec<String> + Sync) {
    let mut failures = Vec::new();
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for first in 0..THREADS {
            let share = rows.iter().skip(first).step_by(THREADS);
            threads.push(scope.spawn(|| share.flat_map(&check).collect::<Vec<_>>()));
        }
        for thread in threads {
            failures.extend(thread.join().unwrap());
        }
    });
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn scripts_behave_as_without_lock() {
    assert_no_failures(SAME, |script| compare(script, None));
}

#[test]
fn differences_are_those_of_the_manual() {
    let (_, section) = include_str!("../../../docs/locks.md").split_once("## What differs under a lock").unwrap();
    let lines = section.lines().take_while(|line| !line.starts_with("## "));
    let listed: BTreeSet<&str> = lines.filter_map(|line| line.strip_prefix("- **")?.split("**").next()).collect();
    let tested: BTreeSet<&str> = DIFFERENT.iter().map(|difference| difference.listed_as).collect();
    assert_eq!(listed, tested);

    assert_no_failures(DIFFERENT, |difference| compare(&difference.script, Some(difference.lock_shows)));
}

/// When the script exits, its background processes are still writing the archive and the log. `lock` must wait for
/// those processes each time.
#[test]
fn hundred_archives_and_logs_are_whole() {
    let job = r#"exec > >(while read -r line; do echo "$(date +%s) $line"; done > log)
        seq 300000 | tee >(gzip > archive.gz) | cksum > sum; echo last line"#;
    let check = "gzip -dc archive.gz | cksum | cmp - sum && echo archive; grep -o 'last line' log";

    assert_no_failures(&[(); 100], |()| {
        let place = Place::new();
        place.write("job", job);
        let line = format!("$E lock k -- bash job; echo $?; {check}");
        let (_, output) = Bash::start(&place, Caller::ScriptWithoutTerminal, &line).finish();
        if output == "0\narchive\nlast line\n" { Vec::new() } else { vec![format!("{output:?}")] }
    });
}
