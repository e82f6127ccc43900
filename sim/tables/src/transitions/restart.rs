//! R17: processes start, lead and die at random, while their crash files are shared, copied, replaced and overwritten.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;

const OTHERS_READ_WITHIN: Duration = Duration::from_millis(H);

fn mark(file: usize, process: usize, settle: u64) -> CrashFileMark {
    let (file, process) = (file.to_string(), process.to_string());
    CrashFileMark { file, process, settle: ms(settle), last_crash: None, claims_from: at(0) }
}

/// An inode.
#[derive(Default, Clone)]
struct File {
    locked_by: Option<usize>,
    mark: Option<CrashFileMark>,
    /// The process whose release is in it.
    release: Option<usize>,
}

/// Returns how many releases were sent, or the first one that was too early. `identity` is what a process takes for that of
/// its file.
fn run(seed: u64, identity: fn(usize) -> usize) -> Result<u32, String> {
    let (mut rng, mut releases) = (Rng::with_seed(seed), 0);
    let (mut files, mut paths) = (vec![File::default(); 2], [0, 1]);
    // Until when others may act for each process: for ever while it lives.
    let (mut acts_until, mut living) = (Vec::new(), BTreeMap::new());
    for now in (0..60_000).step_by(500) {
        let path = rng.usize(..2);
        let some_process = rng.choice(living.keys().copied().collect::<Vec<usize>>());
        match (rng.u8(..7), some_process) {
            (0 | 1, again) => {
                // A living process may pass another handle of its own file.
                let (process, (inode, settle)) = match again.filter(|_| rng.u8(..4) == 0) {
                    Some(process) => (process, living[&process]),
                    None => (acts_until.len(), (paths[path], rng.u64(..3_000))),
                };
                acts_until.resize(acts_until.len().max(process + 1), Moment::NEVER);
                living.insert(process, (inode, settle));
                let file: &mut File = &mut files[inode];
                if *file.locked_by.get_or_insert(process) != process {
                    continue;
                }
                let (mut own, release) = (mark(identity(inode), process, settle), file.release.take());
                if let Some(sent) = own.take_over(file.mark.take(), release.is_some(), OTHERS_READ_WITHIN, at(now)) {
                    releases += 1;
                    if sent < acts_until[release.unwrap()] {
                        return Err(format!("seed {seed}: the lease of {release:?} is released at {sent:?}"));
                    }
                }
                file.mark = Some(own);
            }
            (2 | 3, Some(process)) => {
                files.iter_mut().filter(|it| it.locked_by == Some(process)).for_each(|it| it.release = Some(process));
            }
            (4, Some(process)) => {
                acts_until[process] = at(now + living.remove(&process).unwrap().1);
                files.iter_mut().for_each(|file| _ = file.locked_by.take_if(|owner| *owner == process));
            }
            // A new file with the content of either one takes the place of this one, as after `cp` and `mv`.
            (5, _) if rng.bool() => {
                files.push(File { locked_by: None, ..files[paths[rng.usize(..2)]].clone() });
                paths[path] = files.len() - 1;
            }
            // The other file is copied over this one.
            (6, _) if rng.bool() && files[paths[path]].locked_by.is_none() => {
                files[paths[path]] = File { locked_by: None, ..files[paths[1 - path]].clone() };
            }
            _ => {}
        }
    }
    Ok(releases)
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
