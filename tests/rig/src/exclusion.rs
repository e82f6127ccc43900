//! The check that the holders of one lease never overlap, and that their fencing tokens rise.
//!
//! An observer does not know exactly when a holder began or ended. It knows a time by which the holder had begun, and a
//! time before which it had not ended. So one hold can have come before another only if its `until` is not after the
//! other's `from`. Two holds overlap if neither can have come first. The check reports only what is certain, and so a
//! slow machine cannot make it fail.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display};

/// One term of one holder. All holds of a check have their times from one clock, in any unit.
///
/// `until` may be before `from`, for example if the holder was seen by a single slow request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold<H> {
    pub holder: H,
    /// The fencing token. `None` for a client that has none.
    pub token: Option<u64>,
    /// The holder had begun by this time.
    pub from: u64,
    /// The holder had not ended before this time. The next holder may begin at it.
    pub until: u64,
}

impl<H> Hold<H> {
    /// The holder was active at this moment.
    pub fn at(holder: H, token: u64, at: u64) -> Self {
        Self { holder, token: Some(token), from: at, until: at + 1 }
    }

    fn can_precede(&self, other: &Self) -> bool {
        self.until <= other.from
    }
}

/// Two holders at once. `first` was seen first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overlap<H> {
    pub first: Hold<H>,
    pub second: Hold<H>,
}

impl<H> Overlap<H> {
    /// For how long both were certainly holders.
    pub fn length(&self) -> u64 {
        self.first.until.min(self.second.until).saturating_sub(self.second.from)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation<H> {
    Overlap(Overlap<H>),
    /// The later hold has the same fencing token as the earlier one, or a smaller one.
    Token {
        earlier: Hold<H>,
        later: Hold<H>,
    },
}

impl<H: Debug> Display for Violation<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overlap(Overlap { first, second }) => write!(f, "two holders at once: {first:?} and {second:?}"),
            Self::Token { earlier, later } => write!(f, "the token did not increase: {earlier:?}, then {later:?}"),
        }
    }
}

/// Joins all sightings of a holder with one fencing token into one hold. The result is in the order of the tokens.
pub fn terms<H: Ord + Clone>(sightings: impl IntoIterator<Item = Hold<H>>) -> Vec<Hold<H>> {
    let mut terms = BTreeMap::new();
    for seen in sightings {
        let token = seen.token.expect("only a fencing token tells the terms of a holder apart");
        let term = terms.entry((token, seen.holder.clone())).or_insert_with(|| seen.clone());
        (term.from, term.until) = (term.from.min(seen.from), term.until.max(seen.until));
    }
    terms.into_values().collect()
}

/// All pairs of holds that overlap.
pub fn overlaps<H: Clone>(holds: &[Hold<H>]) -> Vec<Overlap<H>> {
    let mut sorted: Vec<&Hold<H>> = holds.iter().collect();
    sorted.sort_by_key(|hold| hold.from);
    let mut found = Vec::new();
    for (index, &first) in sorted.iter().enumerate() {
        let begun = sorted[index + 1..].iter().take_while(|second| !first.can_precede(second));
        let overlapping = begun.filter(|second| !second.can_precede(first));
        found.extend(overlapping.map(|&second| Overlap { first: first.clone(), second: second.clone() }));
    }
    found
}

/// I1, I2: all overlaps, and the fencing tokens that did not rise.
pub fn violations<H: Clone>(holds: &[Hold<H>]) -> Vec<Violation<H>> {
    let mut found: Vec<_> = overlaps(holds).into_iter().map(Violation::Overlap).collect();
    let mut fenced: Vec<&Hold<H>> = holds.iter().filter(|hold| hold.token.is_some()).collect();
    fenced.sort_by_key(|hold| (hold.token, hold.from));
    let Some(&(mut last_to_end)) = fenced.first() else { return found };
    for pair in fenced.windows(2) {
        let (previous, hold) = (pair[0], pair[1]);
        if previous.token == hold.token {
            found.push(Violation::Token { earlier: previous.clone(), later: hold.clone() });
        } else if !last_to_end.can_precede(hold) && hold.can_precede(last_to_end) {
            found.push(Violation::Token { earlier: hold.clone(), later: last_to_end.clone() });
        }
        if hold.until > last_to_end.until {
            last_to_end = hold;
        }
    }
    found
}

/// Fails at any violation. It also fails without holds, because then nothing was checked.
#[track_caller]
pub fn assert_exclusive<H: Clone + Debug>(holds: &[Hold<H>]) {
    assert!(!holds.is_empty(), "there was no holder, so nothing was checked");
    let found: Vec<String> = violations(holds).iter().map(ToString::to_string).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Holds from their token, `from` and `until`. Each has another holder, and token 0 stands for none.
    fn holds(list: &[(u64, u64, u64)]) -> Vec<Hold<usize>> {
        let hold = |(holder, &(token, from, until))| Hold { holder, token: (token > 0).then_some(token), from, until };
        list.iter().enumerate().map(hold).collect()
    }

    /// Each violation, with its holders.
    fn found(list: &[(u64, u64, u64)]) -> Vec<(&'static str, usize, usize)> {
        let name = |violation| match violation {
            Violation::Overlap(Overlap { first, second }) => ("overlap", first.holder, second.holder),
            Violation::Token { earlier, later } => ("token", earlier.holder, later.holder),
        };
        violations(&holds(list)).into_iter().map(name).collect()
    }

    #[test]
    fn consecutive_holders_pass_in_any_order_of_the_list() {
        assert_eq!(found(&[(7, 40, 50), (1, 10, 20), (0, 20, 40)]), []);
    }

    #[test]
    fn overlap_is_found_and_measured() {
        assert_eq!(found(&[(1, 10, 21), (2, 20, 30)]), [("overlap", 0, 1)]);
        assert_eq!(found(&[(0, 15, 40), (0, 10, 21)]), [("overlap", 1, 0)]);
        assert_eq!(overlaps(&holds(&[(0, 15, 40), (1, 10, 21)]))[0].length(), 6);
    }

    #[test]
    fn long_hold_overlaps_with_each_later_one() {
        assert_eq!(
            found(&[(1, 10, 90), (2, 30, 40), (3, 50, 60), (4, 90, 95)]),
            [("overlap", 0, 1), ("overlap", 0, 2)]
        );
    }

    #[test]
    fn repeated_or_smaller_token_is_found() {
        assert_eq!(found(&[(2, 10, 20), (2, 30, 40)]), [("token", 0, 1)]);
        assert_eq!(found(&[(2, 10, 20), (0, 20, 30), (1, 30, 40)]), [("token", 0, 2)]);
        assert_eq!(found(&[(2, 10, 20), (3, 20, 30), (1, 30, 40)]), [("token", 0, 2), ("token", 1, 2)]);
    }

    /// The holder was seen at some moment between `until` and `from`.
    #[test]
    fn single_slow_sighting_counts_only_if_it_is_certain() {
        assert_eq!(found(&[(1, 10, 20), (2, 25, 15)]), []);
        assert_eq!(found(&[(1, 70, 60), (2, 62, 110)]), []);
        assert_eq!(found(&[(1, 10, 20), (2, 15, 14)]), [("overlap", 0, 1)]);
        assert_eq!(found(&[(2, 10, 20), (1, 25, 24)]), [("token", 0, 1)]);
    }

    #[test]
    fn sightings_of_a_term_are_joined() {
        let seen =
            |list: &[(&'static str, u64, u64)]| terms(list.iter().map(|&(who, token, at)| Hold::at(who, token, at)));
        let consecutive = seen(&[("a", 1, 12), ("a", 1, 10), ("b", 2, 13)]);
        assert_eq!(consecutive, [Hold { holder: "a", token: Some(1), from: 10, until: 13 }, Hold::at("b", 2, 13)]);
        assert_exclusive(&consecutive);
        assert_eq!(overlaps(&seen(&[("a", 1, 10), ("b", 2, 11), ("a", 1, 12)])).len(), 1);
        assert_eq!(violations(&seen(&[("a", 1, 10), ("b", 1, 11)])).len(), 1, "two holders with one token");
    }

    #[test]
    #[should_panic(expected = "two holders at once")]
    fn assertion_fails_at_an_overlap() {
        assert_exclusive(&holds(&[(1, 10, 30), (2, 20, 40)]));
    }

    #[test]
    #[should_panic(expected = "the token did not increase")]
    fn assertion_fails_at_a_smaller_token() {
        assert_exclusive(&holds(&[(2, 10, 20), (1, 30, 40)]));
    }

    #[test]
    #[should_panic(expected = "nothing was checked")]
    fn assertion_fails_without_holders() {
        assert_exclusive(&holds(&[]));
    }
}
