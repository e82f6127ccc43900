//! Reads the lines of a crontab. It goes on after an error, so that one pass reports all.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use super::content::{Crontab, CrontabEntry, Diagnostic};
use super::options::{BackgroundPolicy, JobOptions, plain};
use super::time_fields::{self, first_word};
use super::time_zones;

/// For jobs, variables and errors alike.
const MAX_ITEMS: usize = 1_000;
/// Linux passes no argument or variable of twice this length.
const MAX_LINE: usize = 64 * 1_024;

struct CrontabParser {
    crontab: Crontab,
    has_user_column: bool,
    defaults: JobOptions,
    line: usize,
    time_zone: Option<String>,
    /// The line of a `TZ` that no job has followed yet.
    tz_line: Option<usize>,
    /// The line of a zone other than UTC, in `TZ` or `CRON_TZ`, that no job has followed yet.
    unused_zone: Option<usize>,
    pending: Option<PendingOptions>,
    /// With the line of each.
    names: BTreeMap<String, usize>,
    digest: Sha256,
}

/// What `#:` has set for the next job.
struct PendingOptions {
    line: usize,
    keys: BTreeSet<String>,
    name: Option<String>,
    options: JobOptions,
}

pub(super) fn parse(bytes: &[u8], has_user_column: bool, defaults: JobOptions) -> Crontab {
    // Comments may have any encoding.
    let text = crate::input::text(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned());
    let mut parser = CrontabParser {
        crontab: Crontab::default(),
        has_user_column,
        defaults,
        line: 0,
        time_zone: None,
        tz_line: None,
        unused_zone: None,
        pending: None,
        names: BTreeMap::new(),
        digest: Sha256::new(),
    };
    for line in text.split(if text.trim_end().contains('\n') { '\n' } else { '\r' }) {
        parser.line += 1;
        // Files that were joined have byte order marks in the middle.
        if let Err(why) = parser.read(line.trim_start_matches('\u{feff}').trim()) {
            parser.refuse(why);
        }
        let Crontab { entries, variables, errors, .. } = &parser.crontab;
        let counts = [(entries.len(), "jobs"), (variables.len(), "variables"), (errors.len(), "errors")];
        if let Some((_, what)) = counts.into_iter().find(|(number, _)| *number > MAX_ITEMS) {
            parser
                .refuse(format!("the limit is {MAX_ITEMS} {what}: split the file, with another --name for each part"));
            break;
        }
    }
    parser.finish(text.trim().is_empty())
}

impl CrontabParser {
    fn refuse(&mut self, why: String) {
        self.crontab.errors.push(Diagnostic::at(self.line, why));
    }

    fn warn(&mut self, why: &str) {
        self.crontab.warnings.push(Diagnostic::at(self.line, why));
    }

    fn read(&mut self, line: &str) -> Result<(), String> {
        if line.is_empty() || line.starts_with('#') && !line.starts_with("#:") {
            if self.pending.is_some() && time_fields::split(line.trim_start_matches('#').trim(), false).is_ok() {
                self.warn(
                    "the options above apply to the next job, because this job is commented out: write ##: to \
                     disable them",
                );
            }
        } else if line.len() > MAX_LINE {
            return Err("the limit of a line is 64 KiB: move its text into a script".to_owned());
        } else if line.contains(['\0', char::REPLACEMENT_CHARACTER]) {
            return Err("this line has bytes that are not valid text: save the file as UTF-8".to_owned());
        } else if let Some(options) = line.strip_prefix("#:") {
            self.options(options);
        } else if let Some((name, value)) = assignment(line) {
            self.variable(name, value)?;
        } else if first_word(line).0 == "export" {
            return Err("no shell reads this line: write NAME=value without export".to_owned());
        } else {
            self.job(line)?;
        }
        Ok(())
    }

    fn options(&mut self, text: &str) {
        let text = text.split('=').map(str::trim).collect::<Vec<_>>().join("=");
        let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
        for word in words.take_while(|word| !word.starts_with('#')) {
            let new = PendingOptions { line: self.line, keys: BTreeSet::new(), name: None, options: self.defaults };
            if let Err(why) = self.pending.get_or_insert(new).set(word) {
                self.refuse(format!("check the option `{word:.80}`: {why}"));
            }
        }
    }

    /// No message has the value, which may be a secret.
    fn variable(&mut self, name: &str, written: &str) -> Result<(), String> {
        let value = unquoted(written)?;
        if value.split('$').skip(1).any(|rest| rest.starts_with(|c: char| c.is_alphabetic() || "{(_".contains(c))) {
            self.warn("$ is not expanded in a variable, as in cron: write the whole value, or set it in the command");
        }
        let has_rest = value.split_whitespace().skip(1).any(|word| word.starts_with('#'))
            || time_fields::split(first_word(value).1, false).is_ok();
        if value == written && has_rest {
            self.warn("the value is the whole rest of the line, as in cron: give a comment or job its own line");
        }
        if ["CRON_TZ", "TZ"].iter().any(|zone| zone.eq_ignore_ascii_case(name)) && !time_zones::is_utc(value) {
            self.unused_zone = Some(self.line);
        }
        match name.to_ascii_uppercase().as_str() {
            "CRON_TZ" => self.time_zone = Some(time_zone(value)?),
            "TZ" if !matches!(value, "" | "UTC" | "Etc/UTC") => self.tz_line = Some(self.line),
            "MAILTO" if !value.is_empty() => self.warn("MAILTO has no effect: read the output of jobs in the log"),
            "RANDOM_DELAY" if !value.is_empty() => self.warn("RANDOM_DELAY has no effect: let the command sleep"),
            _ => {}
        }
        self.digest.update(format!("{name}={value}\n"));
        self.crontab.variables.push((name.to_owned(), value.to_owned()));
        Ok(())
    }

    fn job(&mut self, line: &str) -> Result<(), String> {
        let (name, options) = self.pending.take().map_or((None, self.defaults), |set| (set.name, set.options));
        let (expression, rest) = time_fields::split(line, self.has_user_column)?;
        let (user, written) = if self.has_user_column { first_word(rest) } else { ("", rest) };
        if written.is_empty() || written.starts_with('#') || user.contains(['/', '=', '[', '(']) {
            let user = if self.has_user_column { ", a user" } else { "" };
            return Err(format!("a part is missing: write five time fields{user} and a command"));
        }
        let command = self.command(written)?;
        if self.has_options_in_comment(&command) {
            self.warn("options after the command are a comment of the shell: write them on a `#:` line above the job");
        }
        self.unused_zone = None;
        let time_zone = self.time_zone.clone().unwrap_or_else(|| "UTC".to_owned());
        let derived = self.free_name(&command, &format!("{} {time_zone} {user}", expression.to_ascii_lowercase()));
        let is_manual = time_fields::is_manual(&expression);
        if self.time_zone.is_none() && !is_manual && !expression.starts_with("@every") {
            self.crontab.without_zone.get_or_insert(self.line);
        }
        let entry = CrontabEntry {
            line: self.line,
            default_name: name.is_some().then(|| derived.clone()),
            name: name.unwrap_or(derived),
            expression,
            is_manual,
            time_zone,
            user: self.has_user_column.then(|| user.to_owned()),
            command,
            options,
            variables: self.crontab.variables.len(),
        };
        if let Some(line) = self.tz_line.take().filter(|_| self.time_zone.is_none()) {
            self.crontab
                .warnings
                .push(Diagnostic::at(line, "TZ is only a variable, and the times are UTC: set CRON_TZ too"));
        }
        let CrontabEntry { name, expression, command, .. } = &entry;
        if let Some(other) = self.names.insert(name.clone(), self.line) {
            self.refuse(format!(
                "the job of line {other} is called {name:.100} too: write `#: name=OTHER` above one of them"
            ));
        }
        if let Some(doubt) = entry.job().validate().map_err(|error| error.to_string())? {
            self.warn(doubt);
        }
        // Earlier releases have no `background`, and their followers compare digests.
        let pairs = options.pairs().into_iter();
        let values = pairs.filter(|(key, _)| *key != "background" || options.background == BackgroundPolicy::Kill);
        let (times, options) =
            (expression.to_ascii_lowercase(), values.map(|(_, value)| value).collect::<Vec<_>>().join(" "));
        self.digest.update(format!("{name}\0{times}\0{options}\0{user}\0{command}\n"));
        self.crontab.entries.push(entry);
        Ok(())
    }

    /// Whether a command ends in a comment such as `#: timeout=5m`, with or without the colon.
    fn has_options_in_comment(&self, command: &str) -> bool {
        let starts = command.match_indices('#').map(|(start, _)| start);
        let mut comments = starts.filter(|start| command[..*start].ends_with([' ', '\t', ';', '&']));
        let is_option = |word: &str| {
            let key = word.split_once('=').map(|(key, _)| plain(key));
            key.is_some_and(|key| key == "name" || self.defaults.pairs().iter().any(|(known, _)| *known == key))
        };
        comments.any(|start| {
            let comment = &command[start..];
            comment.starts_with("#:") || comment.split([' ', '\t', ',', '#']).any(is_option)
        })
    }

    /// The first line with a command is named after that alone. Further ones differ by their times, or else by their order.
    fn free_name(&self, command: &str, times: &str) -> String {
        let further = (0..=MAX_ITEMS).map(|twin| name_of(command, &format!("{command}\0{times}\0{twin}")));
        let mut names = std::iter::once(name_of(command, command)).chain(further);
        // A name that the file gives to another command is a mistake, and is refused.
        let is_taken = |name: &String| self.crontab.entries.iter().any(|it| it.name == *name && it.command == command);
        names.find(|name| !is_taken(name)).unwrap_or_default()
    }

    /// What the shell gets. As in cron, a backslash escapes the next character, and is dropped only before `%`.
    fn command(&mut self, written: &str) -> Result<String, String> {
        let (mut command, mut is_escaped, mut has_percent) = (String::new(), false, false);
        for c in written.chars() {
            match c {
                '%' if is_escaped => _ = command.pop(),
                '%' => has_percent = true,
                _ => {}
            }
            command.push(c);
            is_escaped = c == '\\' && !is_escaped;
        }
        if has_percent {
            self.warn(r"the shell gets % unchanged, but cron would cut the command there: write \%");
        }
        if is_escaped {
            Err(r"\ does not continue a line in a crontab: join the lines".to_owned())
        } else {
            Ok(command)
        }
    }

    fn finish(self, is_blank: bool) -> Crontab {
        let mut crontab = Crontab { digest: hex(&self.digest.finalize()[..8]), ..self.crontab };
        crontab.errors.extend(
            self.pending.map(|set| Diagnostic::at(set.line, "no job follows these options: move them above their job")),
        );
        // Supercronic applies it to the whole file.
        if let Some(line) = self.unused_zone.filter(|_| crontab.without_zone.is_some()) {
            let why = "a zone applies only to the lines below it, so the times above are UTC: write CRON_TZ above them";
            crontab.warnings.push(Diagnostic::at(line, why));
        }
        if crontab.entries.is_empty() && crontab.errors.is_empty() {
            // A blank file is more often an accident, such as a copy that has failed.
            let (findings, message) = match is_blank {
                true => (&mut crontab.errors, "the file is empty: add a job, or a comment if no job is to run"),
                false => (&mut crontab.warnings, "there are no jobs, so nothing runs"),
            };
            findings.push(Diagnostic { line: None, message: message.to_owned() });
        }
        crontab
    }
}

impl PendingOptions {
    fn set(&mut self, word: &str) -> Result<(), String> {
        let (key, value) = word.split_once('=').ok_or("write key=value, or `# ` before a comment")?;
        let (key, value) = (plain(key), unquoted(value)?);
        if !self.keys.insert(key.clone()) {
            return Err("the next job has this key already; remove one".to_owned());
        }
        if key == "name" {
            self.name = Some(value.to_owned());
            return Ok(());
        }
        self.options.set(&key, value)
    }
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c));
    is_name.then_some((name, value))
}

fn unquoted(value: &str) -> Result<&str, &'static str> {
    match value.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            value[1..].strip_suffix(quote).ok_or("the value begins with a quote: end it with one too")
        }
        _ => Ok(value),
    }
}

fn time_zone(name: &str) -> Result<String, String> {
    let found = if name.is_empty() { Some("UTC".to_owned()) } else { time_zones::iana_name(name) };
    found.ok_or_else(|| format!("the zone data has no `{name:.80}`: use a name such as Europe/Berlin"))
}

/// Records are stored under this name, so it must stay the same in all releases.
fn name_of(command: &str, hashed: &str) -> String {
    let program = first_word(command).0.split('=').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let legal = program.chars().filter(|c| c.is_ascii_alphanumeric() || "-_.".contains(*c));
    let word: String = legal.skip_while(|c| !c.is_ascii_alphanumeric()).take(40).collect();
    format!("{}-{}", if word.is_empty() { "job" } else { &word }, hex(&Sha256::digest(hashed)[..4]))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
