//! Helpers that run the command line as real processes, with a table in a file of the embedded engine.
//!
//! A test begins with a [`Place`], which is a folder for the table. In that folder the test runs commands until they
//! exit ([`Done`]), or starts them in the background ([`Running`], [`Serving`]).

#![allow(clippy::disallowed_methods, reason = "real processes run in real time")]

pub mod aws;
mod bash;
mod done;
pub mod exit;
mod http;
mod journal;
mod place;
mod process;
mod remote;
mod serving;
mod terminal;

pub use bash::{Bash, Caller};
pub use done::{Done, finish, stable};
pub use http::{Event, Response, Server};
pub use journal::{Effect, WORKER};
pub use place::{Arguments, Place, TIMING};
pub use process::{
    COPY_LIBRARIES, Running, TREE, built_program, children, copy_environment, descendants, guard_of, outlive, program,
    tree_of, wait_for, wait_until, without_root,
};
pub use remote::{Fate, Remote};
pub use serving::Serving;
pub use terminal::{finish_on_terminal, on_terminal, start_on_controlling_terminal, start_on_terminal};
