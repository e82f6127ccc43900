//! A job that takes the place of another under a new name, such as a line of a crontab whose command was edited.
//!
//! The record moves to the new name, so the job keeps its open runs, its backlog and its history. That takes two writes:
//! the copy, and then the mark on the old record. Nothing starts under the new name before the second one is stored, so a
//! leader that finds no mark may begin again with the first.

use super::job_state::JobState;

/// A job that the previous version did not have.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Newcomer<'a> {
    pub(crate) name: &'a str,
    pub(crate) timetable: &'a str,
    /// Its former name, if its author knows that.
    pub(crate) replaces: Option<&'a str>,
    /// Its name changes with its work, so its former name is guessed.
    pub(crate) is_derived: bool,
}

/// The part of a derived name before its hash.
fn stem(name: &str) -> Option<&str> {
    let (stem, hash) = name.rsplit_once('-')?;
    (hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(stem)
}

/// Pairs of a new name and the one that it replaces. `gone` has the jobs that disappear in the same change, each with
/// the timetable of its record.
///
/// The best evidence is used first. Where it fits several jobs, none is chosen: a wrong pair would repeat an interrupted
/// run with the work of another job.
pub(crate) fn successions(added: &[Newcomer<'_>], gone: &[(String, String)]) -> Vec<(String, String)> {
    type Rule = fn(&Newcomer<'_>, &(String, String)) -> bool;
    const SAME_STEM: Rule = |new, (old, _)| new.is_derived && stem(old).is_some() && stem(old) == stem(new.name);
    const SAME_TIMES: Rule = |new, (old, times)| new.is_derived && stem(old).is_some() && new.timetable == times;
    let rules: [Rule; 4] = [
        |new, (old, _)| new.replaces == Some(old),
        |new, old| SAME_STEM(new, old) && SAME_TIMES(new, old),
        SAME_STEM,
        SAME_TIMES,
    ];
    let (mut added, mut gone, mut pairs) = (added.to_vec(), gone.to_vec(), Vec::new());
    for fits in rules {
        let found = added.iter().filter_map(|new| {
            let old = only(gone.iter().filter(|old| fits(new, old)))?;
            only(added.iter().filter(|new| fits(new, old))).map(|new| (new.name.to_owned(), old.0.clone()))
        });
        pairs.extend(found);
        added.retain(|job| pairs.iter().all(|(new, _)| new != job.name));
        gone.retain(|(job, _)| pairs.iter().all(|(_, old)| old != job));
    }
    pairs
}

fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}

/// The writes that move a record, in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Transfer {
    /// For the new name. `None` if its record is the more recent one.
    pub(crate) copy: Option<JobState>,
    /// For the old name. It still knows what has run, in case an earlier version of the jobs returns.
    pub(crate) rest: JobState,
}

/// What the leader with this fencing token writes. `None` if the record has moved already, or a later leader is there.
pub(crate) fn transfer(old: &JobState, new: Option<&JobState>, token: u64) -> Option<Transfer> {
    if old.has_moved || old.token > token || new.is_some_and(|new| new.token > token) {
        return None;
    }
    let copy = new.is_none_or(|new| new.has_moved || new.token <= old.token).then(|| {
        // S2: the new name may have had runs of its own, when it was in use before.
        let decided = new.map_or(old.decided, |new| new.decided.max(old.decided));
        let served = new.map_or(old.served, |new| new.served.max(old.served));
        JobState { token, decided, served, ..old.clone() }
    });
    let (served, resumed, gaps) = (old.served, old.resumed, old.gaps.clone());
    let blank = JobState::new(old.timetable.clone(), old.decided);
    Some(Transfer { copy, rest: JobState { token, served, resumed, gaps, has_moved: true, ..blank } })
}
