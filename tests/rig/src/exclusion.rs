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
    /// The holder had acquired the lease by this time.
    pub from: u64,
    /// The holder's term had not ended before this time. The next term may begin exactly at this time.
    pub until: u64,
}

impl<H> Hold<H> {
    /// A single observation that `holder` held the lease at the time `at`.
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
    /// The length of the time in which both holders were certainly active.
    pub fn length(&self) -> u64 {
        self.first.until.min(self.second.until).saturating_sub(self.second.from)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation<H> {
    Overlap(Overlap<H>),
    /// The later hold has the same fencing token as the earlier hold, or a smaller token.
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
        term.from = term.from.min(seen.from);
        term.until = term.until.max(seen.until);
    }
    terms.into_values().collect()
}

/// All pairs of holds that overlap.
pub fn overlaps<H: Clone>(holds: &[Hold<H>]) -> Vec<Overlap<H>> {
    let mut sorted: Vec<&Hold<H>> = holds.iter().collect();
    sorted.sort_by_key(|hold| hold.from);

    let mut found = Vec::new();
    for (index, &first) in sorted.iter().enumerate() {
        for &second in &sorted[index + 1..] {
            if first.can_precede(second) {
                // The remaining holds begin even later.
                break;
            }
            if !second.can_precede(first) {
                found.push(Overlap { first: first.clone(), second: second.clone() });
            }
        }
    }
    found
}

/// Finds the terms that overlap (I1), and the terms whose fencing token is not greater than an earlier term's (I2).
pub fn violations<H: Clone>(holds: &[Hold<H>]) -> Vec<Violation<H>> {
    let mut found: Vec<_> = overlaps(holds).into_iter().map(Violation::Overlap).collect();

    let mut by_token: Vec<&Hold<H>> = holds.iter().filter(|hold| hold.token.is_some()).collect();
    by_token.sort_by_key(|hold| (hold.token, hold.from));

    // `last_to_end` is the hold with the latest `until` among the holds visited so far.
    let Some(&(mut last_to_end)) = by_token.first() else { return found };
    for pair in by_token.windows(2) {
        let previous = pair[0];
        let hold = pair[1];

        let certainly_came_first = hold.can_precede(last_to_end) && !last_to_end.can_precede(hold);
        if previous.token == hold.token {
            found.push(Violation::Token { earlier: previous.clone(), later: hold.clone() });
        } else if certainly_came_first {
            found.push(Violation::Token { earlier: hold.clone(), later: last_to_end.clone() });
        }

        if hold.until > last_to_end.until {
            last_to_end = hold;
        }
    }
    found
}

/// Fails the test at any violation. An empty list fails the test too, because then nothing was checked.
#[track_caller]
pub fn assert_exclusive<H: Clone + Debug>(holds: &[Hold<H>]) {
    assert!(!holds.is_empty(), "there was no holder, so nothing was checked");
    let found: Vec<String> = violations(holds).iter().map(ToString::to_string).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fenced(token: u64, from: u64, until: u64) -> Hold<&'static str> {
        Hold { holder: "fenced", token: Some(token), from, until }
    }

    fn unfenced(from: u64, until: u64) -> Hold<&'static str> {
        Hold { holder: "unfenced", token: None, from, until }
    }

    fn overlap<H>(first: Hold<H>, second: Hold<H>) -> Violation<H> {
        Violation::Overlap(Overlap { first, second })
    }

    #[test]
    fn consecutive_holders_pass_in_any_order_of_the_list() {
        assert_eq!(violations(&[fenced(7, 40, 50), fenced(1, 10, 20), unfenced(20, 40)]), []);
    }

    #[test]
    fn overlap_is_found_and_measured() {
        let first = fenced(1, 10, 21);
        let second = fenced(2, 20, 30);
        assert_eq!(violations(&[first, second]), [overlap(first, second)]);

        let early = unfenced(10, 21);
        let late = unfenced(15, 40);
        assert_eq!(violations(&[late, early]), [overlap(early, late)]);

        assert_eq!(overlaps(&[late, first])[0].length(), 6);
    }

    #[test]
    fn long_hold_overlaps_with_each_later_one() {
        let long = fenced(1, 10, 90);
        let second = fenced(2, 30, 40);
        let third = fenced(3, 50, 60);
        let successor = fenced(4, 90, 95);

        assert_eq!(violations(&[long, second, third, successor]), [overlap(long, second), overlap(long, third)]);
    }

    #[test]
    fn repeated_or_smaller_token_is_found() {
        let first = fenced(2, 10, 20);

        let repeated = fenced(2, 30, 40);
        assert_eq!(violations(&[first, repeated]), [Violation::Token { earlier: first, later: repeated }]);

        let smaller = fenced(1, 30, 40);
        let after_first = Violation::Token { earlier: first, later: smaller };
        assert_eq!(violations(&[first, unfenced(20, 30), smaller]), [after_first]);

        let second = fenced(3, 20, 30);
        let after_second = Violation::Token { earlier: second, later: smaller };
        assert_eq!(violations(&[first, second, smaller]), [after_first, after_second]);
    }

    /// A slow request saw the holder at some moment between `until` and `from`.
    #[test]
    fn single_slow_sighting_counts_only_if_it_is_certain() {
        assert_eq!(violations(&[fenced(1, 10, 20), fenced(2, 25, 15)]), []);
        assert_eq!(violations(&[fenced(1, 70, 60), fenced(2, 62, 110)]), []);

        let hold = fenced(1, 10, 20);
        let seen_during = fenced(2, 15, 14);
        assert_eq!(violations(&[hold, seen_during]), [overlap(hold, seen_during)]);

        let hold = fenced(2, 10, 20);
        let seen_after = fenced(1, 25, 24);
        assert_eq!(violations(&[hold, seen_after]), [Violation::Token { earlier: hold, later: seen_after }]);
    }

    #[test]
    fn sightings_of_a_term_are_joined() {
        let consecutive = terms([Hold::at("a", 1, 12), Hold::at("a", 1, 10), Hold::at("b", 2, 13)]);
        assert_eq!(consecutive, [Hold { holder: "a", token: Some(1), from: 10, until: 13 }, Hold::at("b", 2, 13)]);
        assert_exclusive(&consecutive);

        let interleaved = terms([Hold::at("a", 1, 10), Hold::at("b", 2, 11), Hold::at("a", 1, 12)]);
        assert_eq!(overlaps(&interleaved).len(), 1, "{interleaved:?}");

        let with_same_token = terms([Hold::at("a", 1, 10), Hold::at("b", 1, 11)]);
        assert_eq!(violations(&with_same_token).len(), 1, "{with_same_token:?}");
    }

    #[test]
    #[should_panic(expected = "two holders at once")]
    fn assertion_fails_at_an_overlap() {
        assert_exclusive(&[fenced(1, 10, 30), fenced(2, 20, 40)]);
    }

    #[test]
    #[should_panic(expected = "the token did not increase")]
    fn assertion_fails_at_a_smaller_token() {
        assert_exclusive(&[fenced(2, 10, 20), fenced(1, 30, 40)]);
    }

    #[test]
    #[should_panic(expected = "nothing was checked")]
    fn assertion_fails_without_holders() {
        assert_exclusive::<&str>(&[]);
    }
}
