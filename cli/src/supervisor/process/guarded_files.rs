//! The guard's part in the leader file and the token file: it publishes them, and removes them when it exits.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::output::{report, report_with_timeout};
use crate::supervisor::files::{FILE_SYSTEM_TIMEOUT, FileNames, TIMEOUT_MESSAGE, WrittenFile, publish_all};

/// How long an exiting guard waits to log [`TIMEOUT_MESSAGE`] if stderr is blocked.
const LOG_TIMEOUT: Duration = Duration::from_millis(100);

/// A handle to the thread that uses the file system, which may block. Most commands have no files, and so no thread.
pub(super) struct GuardedFiles(Option<FileThread>);

struct FileThread {
    /// A message asks to publish the files. Dropping the sender asks to remove them.
    requests: mpsc::Sender<()>,
    /// Has the result of publishing, and is closed when the files are removed.
    replies: mpsc::Receiver<anyhow::Result<()>>,
}

impl GuardedFiles {
    pub(super) fn open(names: Vec<FileNames>) -> anyhow::Result<Self> {
        if names.is_empty() {
            return Ok(Self(None));
        }

        let (requests, request) = mpsc::channel();
        let (reply, replies) = mpsc::channel();
        let publish_and_remove = move || {
            let mut files = Vec::new();
            let mut opened = Ok(());
            for names in names {
                match WrittenFile::open_staged(names) {
                    Ok(file) => files.extend(file),
                    Err(error) => opened = Err(error),
                }
            }

            if request.recv().is_ok() {
                _ = reply.send(opened.and_then(|()| publish_all(&files)));
                _ = request.recv();
            }

            // Errors are logged only after all removals, because a write to stderr may block.
            let errors: Vec<_> = files.iter().filter_map(|file| file.remove().err()).collect();
            for error in errors {
                report(format_args!("{error:#}"));
            }
        };

        thread::Builder::new().spawn(publish_and_remove).context("can't start the thread that removes files")?;
        Ok(Self(Some(FileThread { requests, replies })))
    }

    pub(super) fn publish(&self) -> anyhow::Result<()> {
        let Some(thread) = &self.0 else { return Ok(()) };
        thread.requests.send(()).context("the thread that publishes files has failed")?;
        let Ok(result) = thread.replies.recv_timeout(FILE_SYSTEM_TIMEOUT) else { bail!(TIMEOUT_MESSAGE) };
        result
    }

    /// Returns after [`FILE_SYSTEM_TIMEOUT`] even if the file system blocks, because the guard must exit soon.
    pub(super) fn remove(self) {
        let Some(FileThread { requests, replies }) = self.0 else { return };
        drop(requests);

        // A reply can still come if publishing has timed out.
        loop {
            match replies.recv_timeout(FILE_SYSTEM_TIMEOUT) {
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => return report_with_timeout(TIMEOUT_MESSAGE, LOG_TIMEOUT),
            }
        }
    }
}
