//! R17: a restarted process releases the lease of its predecessor only when that is safe. Processes start, lead and die
//! at random, while their crash files are shared, copied, replaced and overwritten.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;

/// The time in which every other candidate reads the record once.
const OTHERS_READ_WITHIN: Duration = Duration::from_millis(H);

/// The mark with which `process` begins in the crash file that has the identity `file`.
fn mark(file: usize, process: usize, settle: u64) -> CrashFileMark {
    CrashFileMark {
        file: file.to_string(),
        process: process.to_string(),
        settle: ms(settle),
        last_crash: None,
        claims_from: at(0),
    }
}

/// One crash file, with its file lock and its content. Processes are named by their numbers.
#[derive(Default, Clone)]
struct File {
    locked_by: Option<usize>,
    mark: Option<CrashFileMark>,
    /// The process whose release the file contains.
    release: Option<usize>,
}

impl File {
    /// A file with the same content. A file lock is not copied.
    fn copy(&self) -> Self {
        Self { locked_by: None, ..self.clone() }
    }
}

/// A process that is alive.
#[derive(Clone, Copy)]
struct Process {
    /// The crash file that the process has opened.
    inode: usize,
    /// For how many milliseconds after the death of the process its requests may still take effect.
    settle: u64,
}

/// The files and processes of one simulated machine.
struct Machine {
    /// All files that have ever existed. A file's index is its inode.
    files: Vec<File>,
    /// The inodes to which the two paths of crash files lead.
    paths: [usize; 2],
    /// Gives the identity under which processes know the file with this inode.
    identity: fn(usize) -> usize,
    living: BTreeMap<usize, Process>,
    /// For each process, until when its requests may take effect. [`Moment::NEVER`] while the process lives.
    acts_until: Vec<Moment>,
    releases_sent: u32,
}

impl Machine {
    fn new(identity: fn(usize) -> usize) -> Self {
        Self {
            files: vec![File::default(); 2],
            paths: [0, 1],
            identity,
            living: BTreeMap::new(),
            acts_until: Vec::new(),
            releases_sent: 0,
        }
    }

    /// Starts a process that opens the crash file at `path`. Returns the number of that process.
    fn start_process(&mut self, path: usize, settle: u64) -> usize {
        let process = self.acts_until.len();
        self.acts_until.push(Moment::NEVER);
        self.living.insert(process, Process { inode: self.paths[path], settle });
        process
    }

    /// Lets `process` lock and mark its crash file, unless another process has the file lock. Returns an error if
    /// `process` would send the release in that file too early.
    fn take_over_file(&mut self, process: usize, now: Moment) -> Result<(), String> {
        let Process { inode, settle } = self.living[&process];
        let file = &mut self.files[inode];
        if file.locked_by.is_some_and(|owner| owner != process) {
            return Ok(());
        }
        file.locked_by = Some(process);

        let found_mark = file.mark.take();
        let found_release = file.release.take();
        let mut own_mark = mark((self.identity)(inode), process, settle);
        let releases_at = own_mark.take_over(found_mark, found_release.is_some(), OTHERS_READ_WITHIN, now);
        file.mark = Some(own_mark);

        let Some(releases_at) = releases_at else { return Ok(()) };
        let holder = found_release.expect("only a release that is in the file can be sent");
        if releases_at < self.acts_until[holder] {
            return Err(format!("the lease of process {holder} is released at {releases_at:?}"));
        }
        self.releases_sent += 1;
        Ok(())
    }

    /// Lets `process` win the lease. It stores its release in its crash file, if it has locked that file.
    fn lead(&mut self, process: usize) {
        for file in &mut self.files {
            if file.locked_by == Some(process) {
                file.release = Some(process);
            }
        }
    }

    /// Ends `process`, which frees its file lock.
    fn kill(&mut self, process: usize, now: Moment) {
        let dead = self.living.remove(&process).expect("the process is alive");
        self.acts_until[process] = now.after(ms(dead.settle));

        for file in &mut self.files {
            if file.locked_by == Some(process) {
                file.locked_by = None;
            }
        }
    }

    /// Puts a copy of the file at `source` in the place of the file at `path`, as `cp` and then `mv` do. The copy has a
    /// new inode.
    fn replace_file(&mut self, path: usize, source: usize) {
        let copy = self.files[self.paths[source]].copy();
        self.paths[path] = self.files.len();
        self.files.push(copy);
    }

    /// Copies the file at the other path over the file at `path`, unless that is locked. The inode stays the same.
    fn overwrite_file(&mut self, path: usize) {
        let inode = self.paths[path];
        let source = self.paths[1 - path];
        if self.files[inode].locked_by.is_none() {
            self.files[inode] = self.files[source].copy();
        }
    }
}

/// Simulates a minute of random events. Returns how many releases were sent, or describes the first release that was
/// too early. `identity` gives the identity under which processes know the file with an inode.
fn run(seed: u64, identity: fn(usize) -> usize) -> Result<u32, String> {
    let mut rng = Rng::with_seed(seed);
    let mut machine = Machine::new(identity);

    for now in (0..60_000).step_by(500).map(at) {
        let path = rng.usize(..2);
        let living_process = rng.choice(machine.living.keys().copied());
        let event = rng.u8(..7);

        match (event, living_process) {
            (0 | 1, _) => {
                let process = match living_process {
                    // A living process may start another elector, with another handle of its own crash file.
                    Some(process) if rng.u8(..4) == 0 => process,
                    Some(_) | None => {
                        let settle = rng.u64(..3_000);
                        machine.start_process(path, settle)
                    }
                };
                machine.take_over_file(process, now).map_err(|error| format!("seed {seed}: {error}"))?;
            }
            (2 | 3, Some(process)) => machine.lead(process),
            (4, Some(process)) => machine.kill(process, now),
            (5, _) if rng.bool() => {
                let source = rng.usize(..2);
                machine.replace_file(path, source);
            }
            (6, _) if rng.bool() => machine.overwrite_file(path),
            _ => {}
        }
    }

    Ok(machine.releases_sent)
}

#[test]
fn no_lease_is_released_while_others_may_act_for_its_holder() {
    let releases: u32 = (0..3_000).map(|seed| run(seed, |inode| inode).unwrap()).sum();
    assert!(releases > 1_000, "{releases}");
    assert!((0..3_000).any(|seed| run(seed, |_| 0).is_err()), "a lock alone must not be proof enough");
}

#[test]
fn second_crash_in_five_minutes_lets_others_go_first() {
    let (mut last, mut process) = (mark(0, 0, 100), 0);
    let mut restart = |was_holder, now| {
        process += 1;
        let found = std::mem::replace(&mut last, mark(0, process, 100));
        (last.take_over(Some(found), was_holder, OTHERS_READ_WITHIN, at(now)), last.claims_from)
    };
    assert_eq!(restart(true, 1_000), (Some(at(1_100)), at(0)));
    assert_eq!(restart(true, 9_000), (Some(at(9_100)), at(14_100)));
    assert_eq!(restart(false, 10_000), (None, at(14_100)), "a further restart does not cut the wait short");
    assert_eq!(restart(true, 309_000), (Some(at(309_100)), at(14_100)));
}
