//! A crontab as people have it.
//!
//! | question | answered by |
//! | --- | --- |
//! | Which jobs does a text have, and what is wrong with it? | [`parse`], with [`times`] and [`options`] |
//! | What is the result? | [`content`] |
//! | Can this machine read the file, and run its jobs? | [`file`](mod@file) |

mod content;
mod file;
mod options;
mod parse;
#[cfg(test)]
mod tests;
mod times;

pub(crate) use content::{Crontab, Entry, Finding};
pub(crate) use file::{CrontabFile, Purpose};
pub(crate) use options::Leftovers;
