//! Files that exist while this machine leads, for programs that `dynamo-elector` has not started.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use tokio::sync::oneshot;

use crate::output::{report, report_with_timeout};

/// How long the file system may take. A dead network mount blocks for ever.
const PATIENCE: Duration = Duration::from_secs(2);
const SILENT: &str = "the file system of --token-file or --leader-file does not respond";
/// How long a guard waits for the reader of the log before it ends.
const LAST_LINE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Files and hooks")]
pub(crate) struct FileOptions {
    /// A file that contains the fencing token, and exists only while this process leads. The command gets its path in
    /// `ELECTION_TOKEN_FILE`.
    #[arg(long, value_name = "FILE", value_parser = PathBufValueParser::new().try_map(std::path::absolute))]
    pub(crate) token_file: Option<PathBuf>,
    /// An empty file that exists only while this process leads.
    #[arg(long, value_name = "FILE", value_parser = PathBufValueParser::new().try_map(std::path::absolute))]
    leader_file: Option<PathBuf>,
}

impl FileOptions {
    /// In the order in which they are removed.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.leader_file.iter().chain(&self.token_file)
    }
}

enum FileRequest {
    Check,
    Write { token: u64 },
    Remove,
}

/// The thread that writes the files, if there are any. It can be blocked, and does one request after the other. So a
/// late one never undoes a later one.
#[derive(Debug, Clone)]
pub(crate) struct LeaderFiles(Option<mpsc::Sender<(FileRequest, oneshot::Sender<anyhow::Result<()>>)>>);

impl LeaderFiles {
    /// Checks that the files can be written, and removes what a killed process has left.
    pub(crate) async fn prepare(options: &FileOptions) -> anyhow::Result<Self> {
        if options.paths().next().is_none() {
            return Ok(Self(None));
        }
        ensure!(options.token_file != options.leader_file, "--token-file and --leader-file are the same file");
        let (sender, requests) = mpsc::channel::<(FileRequest, oneshot::Sender<_>)>();
        let options = options.clone();
        thread::Builder::new().name("files".to_owned()).spawn(move || {
            let mut written = Vec::new();
            for (request, done) in requests {
                let result = match request {
                    FileRequest::Check => {
                        options.paths().try_for_each(|path| check(path, &options).with_context(|| problem(path)))
                    }
                    FileRequest::Write { token } => options.write(token, &mut written),
                    FileRequest::Remove => remove_all(&written),
                };
                // Nobody may wait for it.
                if let Err(Err(error)) = done.send(result) {
                    tracing::error!("{error:#}");
                }
            }
        })?;
        let files = Self(Some(sender));
        files.request(FileRequest::Check).await?;
        Ok(files)
    }

    pub(crate) async fn write(&self, token: u64) -> anyhow::Result<()> {
        self.request(FileRequest::Write { token }).await
    }

    pub(crate) async fn remove(&self) {
        if let Err(error) = self.request(FileRequest::Remove).await {
            tracing::error!("{error:#}");
        }
    }

    /// If the thread has failed, the result reports it.
    fn send(&self, request: FileRequest) -> Option<oneshot::Receiver<anyhow::Result<()>>> {
        let (sender, done) = oneshot::channel();
        _ = self.0.as_ref()?.send((request, sender));
        Some(done)
    }

    async fn request(&self, request: FileRequest) -> anyhow::Result<()> {
        let Some(done) = self.send(request) else { return Ok(()) };
        let Ok(done) = tokio::time::timeout(PATIENCE, done).await else { bail!(SILENT) };
        done.context("the thread that writes files has failed")?
    }
}

/// Removes the files when it is dropped, and does not wait for that.
pub(crate) struct RemoveOnDrop<'a>(pub(crate) &'a LeaderFiles);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send(FileRequest::Remove);
    }
}

impl FileOptions {
    /// Whoever finds the leader file also finds the token.
    fn write(&self, token: u64, written: &mut Vec<WrittenFile>) -> anyhow::Result<()> {
        written.clear();
        for (path, text) in [(&self.token_file, format!("{token}\n")), (&self.leader_file, String::new())] {
            let Some(path) = path.clone() else { continue };
            let file = replace(&path, &text).with_context(|| problem(&path))?;
            written.insert(0, WrittenFile { path, file });
        }
        Ok(())
    }
}

/// A file of this term. It stays open, so that no other one gets its inode number.
struct WrittenFile {
    path: PathBuf,
    file: File,
}

impl WrittenFile {
    /// The next leader may run on this machine, and have replaced the file.
    fn remove(&self) -> io::Result<()> {
        let found = match fs::symlink_metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found?,
        };
        let ours = self.file.metadata()?;
        if (found.dev(), found.ino()) == (ours.dev(), ours.ino()) { remove(&self.path) } else { Ok(()) }
    }
}

fn remove_all(files: &[WrittenFile]) -> anyhow::Result<()> {
    // One that can't be removed does not save the other one.
    let done: Vec<_> = files.iter().map(|file| file.remove().with_context(|| still_there(&file.path))).collect();
    done.into_iter().collect()
}

fn still_there(path: &Path) -> String {
    format!("can't remove {}, although the term is over", path.display())
}

fn problem(path: &Path) -> String {
    format!("can't use {}", path.display())
}

/// Readers see the old file or the new one, and nothing in between.
fn replace(path: &Path, text: &str) -> io::Result<File> {
    let new = new_file(path);
    remove(&new)?;
    // Another user may have put a link there.
    let mut file = File::create_new(&new)?;
    // It shows other processes that this one is alive. Some file systems have no locks.
    _ = file.try_lock();
    let done = file.write_all(text.as_bytes()).and_then(|()| fs::rename(&new, path));
    done.inspect_err(|_| _ = fs::remove_file(&new))?;
    Ok(file)
}

/// It must be in the same folder, and have a name that no file of the user has.
fn new_file(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".dynamo-elector-{}", std::process::id()));
    name.into()
}

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn check(path: &Path, options: &FileOptions) -> anyhow::Result<()> {
    // The folder must exist, and this user must be allowed to write there.
    let new = new_file(path);
    remove(&new)?;
    File::create_new(&new).context("can't create a file in its folder")?;
    remove(&new)?;
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    // Nobody wants to lose another file, or `/dev/null`.
    let is_token = |text: String| text.strip_suffix('\n').is_some_and(|number| number.parse::<u64>().is_ok());
    let has_token = || options.token_file.as_deref() == Some(path) && fs::read_to_string(path).is_ok_and(is_token);
    let is_ours = metadata.is_file() && (metadata.len() == 0 || has_token());
    ensure!(is_ours, "it exists, and dynamo-elector has not written it; choose another path");
    // The process that has written it may be alive, and lead.
    if !matches!(File::open(path)?.try_lock(), Err(TryLockError::WouldBlock)) {
        remove(path)?;
    }
    Ok(())
}

/// Opens the files of a term. The result removes them, for a process that must end soon.
pub(crate) fn prepare_file_removal(paths: Vec<OsString>) -> anyhow::Result<impl FnOnce()> {
    let is_empty = paths.is_empty();
    let (remove, is_wanted) = mpsc::channel::<()>();
    let (removed, is_done) = mpsc::channel::<()>();
    let work = move || {
        let open = |path: PathBuf| {
            File::open(&path).map(|file| WrittenFile { path: path.clone(), file }).map_err(|error| (path, error))
        };
        let files: Vec<_> = paths.into_iter().map(PathBuf::from).map(open).collect();
        _ = is_wanted.recv();
        let remove = |file: Result<WrittenFile, (PathBuf, io::Error)>| match file {
            Ok(file) => file.remove().with_context(|| still_there(&file.path)),
            Err((_, error)) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err((path, error)) => Err(error).with_context(|| still_there(&path)),
        };
        // All are removed before the log can block this thread.
        let errors: Vec<_> = files.into_iter().filter_map(|file| remove(file).err()).collect();
        errors.iter().for_each(|error| report(format_args!("{error:#}")));
        drop(removed);
    };
    // Most commands have no files, and their guard needs no second thread.
    if !is_empty {
        thread::Builder::new().spawn(work).context("can't start the thread that removes files")?;
    }
    Ok(move || {
        drop(remove);
        if is_done.recv_timeout(PATIENCE) == Err(mpsc::RecvTimeoutError::Timeout) {
            report_with_timeout(SILENT, LAST_LINE);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Meanwhile, this program must renew its lease.
    #[tokio::test]
    async fn blocked_file_system_delays_no_one_for_long() {
        let (sender, _requests) = mpsc::channel();
        let error = LeaderFiles(Some(sender)).write(1).await.unwrap_err();
        assert!(error.to_string().contains("does not respond"), "{error}");
    }
}
