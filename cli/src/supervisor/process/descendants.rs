//! Kills process trees, whatever groups and sessions their processes have moved to.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::sync::OnceLock;
use std::time::Instant;

use rustix::fs::{Dir, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpid, wait, waitid, waitpid};

use super::send_signal::{SignalError, SignalTarget, send_to_all};
use super::unkillable::UnkillableAlarm;
use crate::supervisor::decide::{KillRounds, ProcessSource, SurvivorState};

/// In place of the id of processes that could not be read. They count as children. No process has this id, so no signal
/// reaches anybody. It must not be 0, which is the parent of the first process of the machine.
const UNKNOWN: i32 = i32::MAX;

#[derive(Debug, Clone, Copy)]
struct ProcessEntry {
    pid: i32,
    parent: i32,
    /// 0 if it is not known.
    group: i32,
    /// All its threads have ended. `false` if that is not known.
    is_zombie: bool,
}

/// Kills all descendants of this process, and returns when none is left. It must be a subreaper, so that orphans become
/// its children. `ended` gets the status of each direct child.
pub(super) fn kill_descendants(mut ended: impl FnMut(Pid, WaitStatus)) {
    let mut reap = || loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => ended(pid, status),
            Ok(None) => return false,
            Err(Errno::INTR) => {}
            // No child is left.
            Err(_) => return true,
        }
    };
    // Most commands leave nothing.
    if !reap() {
        kill_until(|_| false, || false, |_| reap());
    }
}

/// The same for a process that has other children too. Those that are spared keep their descendants and their exit codes.
/// `is_overdue` says whether the deadline of the others has passed.
pub(super) fn kill_descendants_except(is_spared: impl Fn(i32) -> bool, is_overdue: impl Fn() -> bool) {
    let mut times_empty = 0;
    kill_until(is_spared, is_overdue, |left| {
        left.iter().copied().filter_map(Pid::from_raw).for_each(|pid| _ = waitpid(Some(pid), WaitOptions::NOHANG));
        times_empty = if left.is_empty() { times_empty + 1 } else { 0 };
        let any = waitid(WaitId::All, WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT);
        // A process that was forked meanwhile may be missing in a round.
        times_empty > 5 || matches!(any, Err(Errno::CHILD))
    });
}

/// `is_spared` is asked of the children of this process. `is_done` gets those that were found in each round.
fn kill_until(
    is_spared: impl Fn(i32) -> bool,
    is_overdue: impl Fn() -> bool,
    mut is_done: impl FnMut(&BTreeSet<i32>) -> bool,
) {
    let (start, this, mut hunt) = (Instant::now(), getpid().as_raw_nonzero().get(), KillRounds::new(has_lists()));
    let mut alarm = UnkillableAlarm::new();
    loop {
        // A child is asked for after it was read, so that a guard which has just started is known.
        let spares =
            |process: &ProcessEntry| process.parent == this && process.pid != UNKNOWN && is_spared(process.pid);
        let processes = match hunt.source(start.elapsed()) {
            ProcessSource::ChildLists => listed_descendants(spares),
            // It stays in the table, so that its group is not killed as a whole.
            ProcessSource::ProcessTable => {
                processes().iter().map(|it| if spares(it) { ProcessEntry { parent: 0, ..*it } } else { *it }).collect()
            }
        };
        let (left, sent) = kill_once(&processes);
        sent.unwrap_or_else(|refusal| alarm.refused(refusal));
        if is_done(&left) {
            return;
        }
        alarm.found(&left, SurvivorState::of(start.elapsed(), sent.is_err(), is_overdue()));
        std::thread::sleep(hunt.pause_after(left, start.elapsed()));
    }
}

/// Returns those that were found, and whether the kernel has refused a signal.
fn kill_once(processes: &[ProcessEntry]) -> (BTreeSet<i32>, Result<(), SignalError>) {
    let descendants = descendants(processes, getpid().as_raw_nonzero().get());
    let (ours, others): (Vec<ProcessEntry>, Vec<ProcessEntry>) =
        processes.iter().partition(|process| descendants.contains(&process.pid));
    let shared: BTreeSet<i32> = others.iter().map(|process| process.group).collect();
    // Those that could not be read may belong to any group.
    let is_complete = processes.iter().all(|process| process.pid != UNKNOWN);
    let (alone, in_shared): (Vec<ProcessEntry>, Vec<ProcessEntry>) =
        ours.iter().partition(|process| is_complete && process.group != 0 && !shared.contains(&process.group));
    // The kernel kills a group at one moment, so that processes that fork without end can't escape.
    let groups: BTreeSet<i32> = alone.iter().map(|process| process.group).collect();
    let groups = send_to_all(groups.into_iter().filter_map(Pid::from_raw).map(SignalTarget::Group), Signal::KILL);
    // Stopped processes can't fork meanwhile.
    let [stopped, killed] = [Signal::STOP, Signal::KILL].map(|signal| {
        send_to_all(
            in_shared.iter().filter_map(|process| Pid::from_raw(process.pid)).map(SignalTarget::Process),
            signal,
        )
    });
    (descendants, killed.and(groups).and(stopped))
}

/// All processes below this one.
fn descendants(processes: &[ProcessEntry], ancestor: i32) -> BTreeSet<i32> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for process in processes {
        children.entry(process.parent).or_default().push(process.pid);
    }
    let mut found = BTreeSet::new();
    let mut open = vec![ancestor];
    while let Some(parent) = open.pop() {
        let new = children.remove(&parent).unwrap_or_default();
        found.extend(&new);
        open.extend(new);
    }
    found
}

/// The children of this process. Each start of a command needs them, so the table is read only if there are no lists.
pub(super) fn children() -> BTreeSet<i32> {
    let parent = getpid().as_raw_nonzero().get();
    let processes = if has_lists() { listed_children(parent) } else { processes() }.into_iter();
    processes.filter(|process| process.parent == parent && process.pid != UNKNOWN).map(|process| process.pid).collect()
}

/// Some kernels have no lists of children. Without a free file descriptor, they seem to be missing too.
fn has_lists() -> bool {
    open("thread-self/children").is_ok()
}

/// Signals each descendant of this process once. One that is forked meanwhile may be missed.
pub(super) fn signal_descendants(signal: Signal) {
    let this = getpid().as_raw_nonzero().get();
    let processes = if has_lists() { listed_descendants(|_| false) } else { processes() };
    let targets = descendants(&processes, this).into_iter().filter_map(Pid::from_raw).map(SignalTarget::Process);
    send_to_all(targets, signal).unwrap_or_else(SignalError::report);
}

/// Whether a process is in the process group of this one. In a PID namespace, the group may have no number.
pub(super) fn is_in_own_group(pid: i32) -> bool {
    let group = |pid| process(pid).filter(|process| process.pid != UNKNOWN).map(|process| process.group);
    group(pid).is_some_and(|other| Some(other) == group(getpid().as_raw_nonzero().get()))
}

/// The name and the id of each living process that descends from `guard`, or belongs to `group`.
pub(super) fn describe_tree(guard: Option<Pid>, group: Option<Pid>) -> Vec<String> {
    let processes = processes();
    let below_guard = guard.map(|guard| descendants(&processes, guard.as_raw_nonzero().get())).unwrap_or_default();

    let mut names = Vec::new();
    for process in processes {
        let is_member = group.is_some_and(|group| group.as_raw_nonzero().get() == process.group);
        let is_of_tree = is_member || below_guard.contains(&process.pid);
        if is_of_tree
            && !process.is_zombie
            && let Ok(name) = read(&format!("{}/comm", process.pid))
        {
            names.push(format!("{} ({})", String::from_utf8_lossy(&name).trim_end(), process.pid));
        }
    }
    names
}

/// How many processes a group has.
pub(super) fn members(group: Pid) -> usize {
    processes().iter().filter(|process| Pid::from_raw(process.group) == Some(group)).count()
}

/// Finds out whether a process group consists of zombies, which `kill` can't tell from living processes.
#[derive(Debug, Default)]
pub(super) struct ZombieCheck {
    /// A member that lived at the last check. While it lives, the process table need not be read again.
    living_member: Option<i32>,
}

impl ZombieCheck {
    pub(super) fn has_only_zombies(&mut self, group: Pid) -> bool {
        let may_be_member =
            |process: &ProcessEntry| process.pid == UNKNOWN || Pid::from_raw(process.group) == Some(group);
        if let Some(known) = self.living_member.and_then(process)
            && may_be_member(&known)
            && !known.is_zombie
        {
            return false;
        }

        let members: Vec<ProcessEntry> = processes().into_iter().filter(may_be_member).collect();
        self.living_member = members.iter().find(|member| !member.is_zombie).map(|member| member.pid);
        // If the table shows no member at all, `hidepid` may hide them.
        !members.is_empty() && self.living_member.is_none()
    }
}

/// From the kernel's lists of children. A list that nobody may read is no gap: when its process is dead, its children
/// become children of this one.
fn listed_descendants(is_left_out: impl Fn(&ProcessEntry) -> bool) -> Vec<ProcessEntry> {
    let (mut found, mut open) = (Vec::new(), vec![getpid().as_raw_nonzero().get()]);
    while let Some(parent) = open.pop() {
        let mut children = listed_children(parent);
        children.retain(|child| !is_left_out(child));
        open.extend(children.iter().map(|child| child.pid).filter(|pid| *pid != UNKNOWN));
        found.extend(children);
    }
    found
}

fn listed_children(parent: i32) -> Vec<ProcessEntry> {
    let lists = match numbers(&format!("{parent}/task")) {
        Ok(threads) => threads.iter().map(|thread| read(&format!("{parent}/task/{thread}/children"))).collect(),
        Err(error) => vec![Err(error)],
    };
    let mut found = Vec::new();
    for list in lists {
        found.extend(list.as_ref().err().and_then(unknown));
        let list = String::from_utf8(list.unwrap_or_default()).unwrap_or_default();
        found.extend(
            list.split_whitespace()
                .filter_map(|pid| Some(ProcessEntry { pid: pid.parse().ok()?, parent, group: 0, is_zombie: false })),
        );
    }
    found
}

/// The process table.
fn processes() -> Vec<ProcessEntry> {
    match numbers(".") {
        Ok(pids) => pids.into_iter().filter_map(process).collect(),
        Err(_) => vec![unknown_child()],
    }
}

fn process(pid: i32) -> Option<ProcessEntry> {
    // The name of the program is in parentheses, and may have any bytes: the kernel cuts it, also within a character. Its
    // state follows.
    let stat = match read(&format!("{pid}/stat")) {
        Ok(stat) => stat,
        Err(error) => return unknown(&error),
    };
    let rest = stat.rsplit(|byte| *byte == b')').next()?;
    let fields: Vec<&str> = str::from_utf8(rest).ok()?.split_whitespace().collect();
    let [state, parent, group, ..] = fields[..] else { return None };

    // The state is that of the main thread, which may end before the others.
    let threads = fields.get(17);
    let is_zombie = state == "Z" && threads == Some(&"1");
    Some(ProcessEntry { pid, parent: parent.parse().ok()?, group: group.parse().ok()?, is_zombie })
}

/// Opens `/proc`. Call it before the command starts, which may unmount it.
pub(super) fn open_proc() -> io::Result<&'static File> {
    static PROC: OnceLock<File> = OnceLock::new();
    match PROC.get() {
        Some(proc) => Ok(proc),
        None => File::open("/proc").map(|proc| PROC.get_or_init(|| proc)),
    }
}

fn open(path: &str) -> io::Result<File> {
    Ok(openat(open_proc()?, path, OFlags::CLOEXEC, Mode::empty())?.into())
}

fn read(path: &str) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    open(path)?.read_to_end(&mut text)?;
    Ok(text)
}

/// The folders of processes or threads.
fn numbers(path: &str) -> io::Result<Vec<i32>> {
    let entries = Dir::new(open(path)?)?;
    Ok(entries.flatten().filter_map(|entry| entry.file_name().to_str().ok()?.parse().ok()).collect())
}

/// If this program can open no more files, it can't know who lives.
fn unknown(error: &io::Error) -> Option<ProcessEntry> {
    let is_lack = matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM));
    is_lack.then(unknown_child)
}

fn unknown_child() -> ProcessEntry {
    ProcessEntry { pid: UNKNOWN, parent: getpid().as_raw_nonzero().get(), group: 0, is_zombie: false }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use rustix::process::kill_process;

    use super::*;

    #[test]
    fn descendants_are_found_in_any_order() {
        let table = [(7, 5), (5, 2), (3, 1), (6, 5), (8, 7), (2, 1), (9, 3)];
        let processes = table.map(|(pid, parent)| ProcessEntry { pid, parent, group: 0, is_zombie: false });
        assert_eq!(descendants(&processes, 2), BTreeSet::from([5, 6, 7, 8]));
        assert_eq!(descendants(&processes, 9), BTreeSet::new());
    }

    #[test]
    fn unread_processes_make_no_others_descendants() {
        let (this, process) =
            (getpid().as_raw_nonzero().get(), |pid, parent| ProcessEntry { pid, parent, group: 0, is_zombie: false });
        let table = [process(1, 0), process(2, 0), process(3, 1), process(this, 1), unknown_child()];
        assert_eq!(descendants(&table, this), BTreeSet::from([UNKNOWN]));
        assert!(Pid::from_raw(UNKNOWN).is_some_and(|pid| kill_process(pid, Signal::KILL).is_err()));
    }

    #[test]
    fn each_source_finds_grandchildren() {
        // The kernel cuts names, also within a character.
        let script = r#"exec 3<&0; sh -c 'printf "\321" > /proc/$$/comm; echo; read x' <&3 & read x"#;
        let mut shell = Command::new("sh");
        // Both end when the test closes stdin.
        let mut child = shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let pid = child.id().try_into().unwrap();
        let found = [listed_descendants(|_| false), processes()].map(|source| descendants(&source, pid).len());
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found, [1; 2]);
    }
}
