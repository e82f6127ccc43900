//! The machine of an operator who looks at the table, and the web pages that the operator sees.

use std::process::Command;

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::assert_lacks;
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{self, Place, Running, wait_for};
use dynamo_elector_rig::server::Server;

/// The arguments that make `ui` listen on the socket to which [`Ui`] connects.
pub(crate) const UI: &str = "ui --listen unix:ui.sock";

/// Starts processes that reach the table through a network of their own. A test can cut that network, and count the
/// requests in it.
pub(crate) struct Viewer<'a> {
    pub(crate) aws: &'a Aws,
    pub(crate) network: Server,
}

impl<'a> Viewer<'a> {
    pub(crate) fn new(aws: &'a Aws) -> Self {
        Self::with_network(aws, Server::of(&Embedded::open(aws.table.file()).unwrap()))
    }

    pub(crate) fn with_network(aws: &'a Aws, network: Server) -> Self {
        Self { aws, network }
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        self.aws.command(&format!("--endpoint-url {} {line}", self.network.url()))
    }

    pub(crate) fn start_ui(&self) -> Ui {
        Ui::start(&self.aws.table, self.command(UI))
    }
}

/// A process that serves the web pages on the socket `ui.sock`.
pub(crate) struct Ui {
    pub(crate) process: Running,
    server: cli::Server,
}

impl Ui {
    pub(crate) fn start(place: &Place, command: Command) -> Self {
        Self { process: Running::start(command), server: cli::Server::Unix(place.path().join("ui.sock")) }
    }

    /// Returns a page as soon as the server responds.
    #[track_caller]
    pub(crate) fn page(&self, path: &str) -> String {
        wait_for("the server of the pages", || self.server.send(&format!("GET {path}"), "").ok()).body
    }

    #[track_caller]
    pub(crate) fn post(&self, path: &str) {
        self.server.post(path);
    }

    /// Waits until a page shows `text`, and returns the page.
    #[track_caller]
    pub(crate) fn wait_for(&self, path: &str, text: &str) -> String {
        self.wait_for_without(path, text, &[])
    }

    /// Like [`Self::wait_for`], but fails if the page shows a forbidden text at any time until then.
    #[track_caller]
    pub(crate) fn wait_for_without(&self, path: &str, text: &str, forbidden: &[&str]) -> String {
        wait_for(text, || {
            let page = self.page(path);
            for forbidden_text in forbidden {
                assert_lacks(&page, forbidden_text);
            }
            page.contains(text).then_some(page)
        })
    }
}
