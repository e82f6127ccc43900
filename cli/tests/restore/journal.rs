//! The file in which all work of a fleet records its effects. Each line has the name of an election, lock or shard, the
//! fencing token, and the id of the run or item that was finished.

use std::collections::BTreeSet;

use crate::site::{Site, wait_until};

#[derive(Debug)]
pub(crate) struct Effect {
    pub(crate) name: String,
    pub(crate) fencing_token: u64,
    pub(crate) id: String,
}

#[derive(Debug)]
pub(crate) struct Journal(pub(crate) Vec<Effect>);

impl Journal {
    pub(crate) fn read(site: &Site) -> Self {
        let parse = |line: String| {
            let words: Vec<&str> = line.split(' ').collect();
            Effect { name: words[0].to_owned(), fencing_token: words[1].parse().unwrap(), id: words[2].to_owned() }
        };
        Self(site.place.lines("journal").into_iter().map(parse).collect())
    }

    /// Reads the journal, and empties its file.
    pub(crate) fn take(site: &Site) -> Self {
        let journal = Self::read(site);
        site.place.write("journal", "");
        journal
    }

    /// Waits until the journal has `count` more effects whose ids begin with `prefix`.
    #[track_caller]
    pub(crate) fn wait_for_more(site: &Site, prefix: &str, count: usize) {
        let earlier = Self::read(site).ids(prefix).len();
        Self::wait_for(site, prefix, earlier + count);
    }

    /// Waits until the journal has `count` effects whose ids begin with `prefix`.
    #[track_caller]
    pub(crate) fn wait_for(site: &Site, prefix: &str, count: usize) {
        wait_until(&format!("{count} times {prefix}"), || Self::read(site).ids(prefix).len() >= count);
    }

    pub(crate) fn ids(&self, prefix: &str) -> BTreeSet<&str> {
        self.0.iter().map(|effect| effect.id.as_str()).filter(|id| id.starts_with(prefix)).collect()
    }

    /// The jobs, locks and shards that have repeated work which `earlier` has.
    pub(crate) fn repeated_since(&self, earlier: &Self) -> BTreeSet<&str> {
        let earlier_ids = earlier.ids("");
        let repeated = self.ids("").into_iter().filter(|id| earlier_ids.contains(id));
        repeated.map(|id| id.split_once('@').unwrap().0).collect()
    }

    /// The names with a fencing token that is not above all their tokens in `earlier`.
    pub(crate) fn stale_tokens_since(&self, earlier: &Self) -> BTreeSet<&str> {
        let is_stale = |effect: &&Effect| {
            earlier.0.iter().any(|old| old.name == effect.name && old.fencing_token >= effect.fencing_token)
        };
        self.0.iter().filter(is_stale).map(|effect| effect.name.as_str()).collect()
    }
}
