//! Reads a crontab file, and checks that its shells and users exist on this machine. Both steps may block.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use clap::Args;

use super::content::{Crontab, CrontabEntry, Diagnostic};
use super::options::JobOptions;
use super::parse::parse;
use super::time_fields::first_word;
use super::time_zones;
use crate::supervisor::{Shell, User, is_program};

const MAX_SIZE: usize = 1 << 20;

/// A file, and how it is read.
#[derive(Debug, Clone, Args)]
pub(crate) struct CrontabFile {
    /// The crontab. SIGHUP or SIGUSR2 reads it again.
    #[arg(value_name = "FILE")]
    pub(crate) path: PathBuf,
    /// Each job has a user before its command, as in /etc/crontab and /etc/cron.d.
    #[arg(long)]
    user_column: bool,
    #[command(flatten)]
    defaults: JobOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoadMode {
    Run,
    /// A missing shell or user is only a warning, because the file may be meant for another machine.
    DryRun,
}

impl CrontabFile {
    pub(crate) fn read(&self) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        match File::open(&self.path).and_then(|file| file.take(MAX_SIZE as u64 + 1).read_to_end(&mut bytes)) {
            Ok(..=MAX_SIZE) => Ok(bytes),
            Ok(_) => Err("the limit of a crontab is 1 MiB: move long commands into scripts".to_owned()),
            Err(error) => Err(format!("{error}: name one file that this user may read")),
        }
    }

    /// Like [`load`](Self::load), but also warns if jobs default to UTC while this process has another time zone.
    pub(crate) fn load_with_zone_warning(&self, content: &Result<Vec<u8>, String>, mode: LoadMode) -> Crontab {
        let mut crontab = self.load(content, mode);
        if let Some((source, zone)) = time_zones::of_process() {
            crontab.warn_of_zone(source, &zone);
        }
        crontab
    }

    /// Parses `content`, which is the result of [`read`](Self::read), and checks each job's shell and user.
    pub(super) fn load(&self, content: &Result<Vec<u8>, String>, mode: LoadMode) -> Crontab {
        let mut crontab = match content {
            Ok(bytes) => parse(bytes, self.user_column, self.defaults),
            Err(why) => return Crontab::refused(why.clone()),
        };

        // Users are cached, because each lookup may query a directory server.
        let mut users = BTreeMap::new();
        let mut missing = Vec::new();
        for entry in &crontab.entries {
            if let Err(error) = crontab.shell(entry) {
                missing.push(Diagnostic::at(entry.line, format!("{error:#}; check SHELL")));
            }

            // Without `--user-column`, a first word that is no program is looked up too, because it may be a user.
            let name = entry.user.as_deref().unwrap_or(first_word(&entry.command).0);
            let is_command = entry.user.is_none()
                && (name.contains(['/', '=']) || is_program(name, crontab.variable(entry, "PATH")));
            if is_command {
                continue;
            }

            let user = users.entry(name).or_insert_with(|| User::find(name));
            match (user, self.user_column) {
                (Ok(user), true) => {
                    if let Err(why) = user.check() {
                        missing.push(Diagnostic::at(entry.line, why));
                    }
                    crontab.users.insert(name.to_owned(), user.clone());
                }
                (Err(why), true) => missing.push(Diagnostic::at(entry.line, why.clone())),
                (Ok(_), false) => {
                    let why = format!("{name} is a user, not a program: add --user-column, or remove the word");
                    crontab.errors.push(Diagnostic::at(entry.line, why));
                }
                (Err(_), false) => {}
            }
        }

        match mode {
            LoadMode::Run => crontab.errors.extend(missing),
            LoadMode::DryRun => crontab.warnings.extend(missing),
        }
        crontab.errors.sort_by_key(|finding| finding.line);
        crontab.warnings.sort_by_key(|finding| finding.line);
        crontab
    }
}

impl Crontab {
    pub(crate) fn shell(&self, entry: &CrontabEntry) -> anyhow::Result<Shell> {
        Shell::find(self.variable(entry, "SHELL"), self.variable(entry, "PATH"))
    }
}
