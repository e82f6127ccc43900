//! The texts of the help and the man pages that clap can't derive: examples, environment variables and exit codes.
//!
//! A *path* identifies a help page. It is a verb (`jobs`), a verb and its subcommand (`jobs list`), or empty for the
//! top-level page.

/// All verbs, grouped under the headings of the top-level help page.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Commands that run your work", &["run", "lock", "cron", "serve"]),
    ("Commands that inspect", &["doctor", "status", "history", "list", "watch", "is-leader", "top", "ui"]),
    ("Commands that move leadership", &["hand-off", "transfer", "resign", "pause", "resume"]),
    ("Commands for jobs and shards", &["jobs", "shards"]),
    ("Commands that repair", &["unlock", "repair", "retire"]),
    ("Commands for setup", &["table", "completions", "man", "help"]),
];

/// An example for each help page: the page's path, and the arguments that follow the verb.
pub(super) const EXAMPLES: &[(&str, &str)] = &[
    ("", "run nightly-billing -- ./worker"),
    ("run", "nightly-billing -- ./worker"),
    ("lock", "deploy --wait 10m -- ./deploy.sh"),
    ("cron", "nightly-billing /etc/app/crontab"),
    ("serve", "--for-clients billing --listen unix:/run/elector.sock"),
    ("status", "nightly-billing"),
    ("history", "nightly-billing"),
    ("list", "'customer/*'"),
    ("watch", "nightly-billing"),
    ("is-leader", "nightly-billing --owner web-1"),
    ("ui", "--listen 127.0.0.1:4041"),
    ("top", "'orders/*'"),
    ("hand-off", "nightly-billing --reason upgrade"),
    ("resign", "nightly-billing"),
    ("transfer", "nightly-billing --to web-3"),
    ("pause", "nightly-billing --reason maintenance"),
    ("resume", "nightly-billing"),
    ("unlock", "deploy --fencing-token 7"),
    ("repair", "deploy"),
    ("retire", "old-billing"),
    ("jobs", "nightly-billing trigger invoices"),
    ("jobs list", "nightly-billing list"),
    ("jobs pause", "nightly-billing pause invoices --reason maintenance"),
    ("jobs resume", "nightly-billing resume invoices"),
    ("jobs trigger", "nightly-billing trigger invoices --wait"),
    ("jobs cancel", "nightly-billing cancel invoices"),
    ("jobs backfill", "nightly-billing backfill invoices 2026-12-01 2026-12-07"),
    ("jobs cancel-backfill", "nightly-billing cancel-backfill invoices"),
    ("shards", "orders status"),
    ("shards status", "orders status"),
    ("shards list", "orders list --saved"),
    ("shards owner", "orders owner customer-17"),
    ("shards checkpoint", "orders checkpoint 3"),
    ("shards add", "tenants add acme"),
    ("shards remove", "tenants remove acme"),
    ("shards pause", "orders pause 3"),
    ("shards resume", "orders resume 3"),
    ("shards set-checkpoint", "orders set-checkpoint 3 1042"),
    ("shards delete-checkpoint", "orders delete-checkpoint 3"),
    ("shards count", "orders count 32"),
    ("shards drain", "orders drain web-2"),
    ("shards undrain", "orders undrain web-2"),
    ("shards repair", "orders repair"),
    ("table", "create --table locks"),
    ("table create", "create --deletion-protection"),
    ("table check", "check --table locks"),
    ("table policy", "policy candidate --name nightly-billing"),
    ("doctor", "nightly-billing --self-test"),
    ("completions", "bash"),
    ("man", "--write-to /usr/local/share/man/man1"),
];

/// Usage lines that clap can't derive, because the required arguments depend on another option.
pub(super) const USAGES: &[(&str, &[&str])] = &[
    ("cron", &["[OPTIONS] <NAME> <FILE>", "[OPTIONS] --dry-run <FILE>"]),
    ("serve", &["[OPTIONS] <NAME>...", "[OPTIONS] --for-clients <GLOB|NAME>... --listen unix:<FILE>"]),
    ("is-leader", &["[OPTIONS] <NAME> --owner <OWNER>"]),
];

/// An environment variable or exit code, and its description.
pub(crate) type HelpEntry = (&'static str, &'static str);

/// The environment variables that the user's commands and hooks receive, each with the verbs that set it.
const VARIABLES: &[(&[&str], HelpEntry)] = &[
    (&["run", "lock", "cron", "serve"], ("ELECTION_NAME", "The name of the election, lock or group")),
    (&["run", "lock", "cron", "serve"], ("ELECTION_OWNER", "The name of this process in the table")),
    (&["run", "lock"], ("ELECTION_FENCING_TOKEN", "The fencing token, which rises with each term")),
    (&["cron"], ("ELECTION_FENCING_TOKEN", "The fencing token, which rises with each term; not for --on-failure")),
    (&["serve"], ("ELECTION_FENCING_TOKEN", "The fencing token, which rises with each term; not for --check")),
    (&["run", "cron", "serve"], ("ELECTION_TOKEN_FILE", "With --token-file: its path")),
    (&["lock"], ("ELECTION_SLOT", "With --slots: the number of the slot")),
    (&["run"], ("ELECTION_SHARD", "With shards: the number or name of the shard")),
    (&["run"], ("ELECTION_CHECKPOINT_URL", "With shards and --http: GET reads the checkpoint, PUT saves it")),
    (&["cron"], ("JOB_NAME", "The name of the job")),
    (&["cron"], ("JOB_RUN_ID", "The same in each attempt of a run, unless the job's name changes")),
    (&["cron"], ("JOB_SCHEDULED_AT", "When the run was due")),
    (&["cron"], ("JOB_ATTEMPT", "The number of the attempt, from 1")),
    (&["cron"], ("JOB_FAILURE", "For --on-failure: failed, timed-out, interrupted or missed")),
    (&["cron"], ("JOB_MESSAGE", "For --on-failure: a one-line summary")),
    (&["cron"], ("JOB_COMMAND", "For --on-failure: the command of the job")),
    (&["cron"], ("JOB_HOST", "For --on-failure: where it ran")),
    (&["cron"], ("JOB_EXIT_CODE", "For --on-failure: the exit code, if it is known")),
    (&["cron"], ("JOB_REASON", "For --on-failure: the reason")),
    (&["cron"], ("JOB_MISSED", "For --on-failure: how many runs were missed")),
];

pub(crate) fn variables(verb: &str) -> Vec<HelpEntry> {
    VARIABLES.iter().filter(|(verbs, _)| verbs.contains(&verb)).map(|(_, variable)| *variable).collect()
}

pub(crate) fn exit_codes(path: &str) -> Vec<HelpEntry> {
    const COMMAND_STATUS: HelpEntry = ("0 to 121", "The command's own exit status");
    const FAILED: HelpEntry = ("125", "A wrong setting, a missing table or permission, or an internal failure");
    const FAILED_OR_UNFINISHED: HelpEntry =
        ("125", "A wrong setting, a missing table or permission, an internal failure, or unfinished work");
    const NO_COMMAND: HelpEntry = ("126, 127", "The command is not executable, or does not exist");
    const SIGNAL: HelpEntry = ("128 + N", "Signal N killed the command, or stopped dynamo-elector while it waited");
    const STOPPED: HelpEntry = ("0", "Stopped by a signal");

    match path {
        "run" => vec![
            COMMAND_STATUS,
            ("122", "The command reached --restart-limit, or failed its --trial"),
            ("123", "With --on-success exit: the term ended before the command finished"),
            FAILED_OR_UNFINISHED,
            NO_COMMAND,
            SIGNAL,
        ],
        "lock" => vec![
            COMMAND_STATUS,
            ("123", "The lock was lost, and the command was stopped"),
            ("124", "The lock did not become free in time; -E changes this status"),
            FAILED_OR_UNFINISHED,
            NO_COMMAND,
            SIGNAL,
        ],
        "cron" => {
            vec![("0", "Stopped by a signal, or --dry-run found no errors"), ("1", "--dry-run found errors"), FAILED]
        }
        "serve" => vec![STOPPED, FAILED, ("128 + N", "A second signal N interrupted the release")],
        "" => vec![
            ("0", "Success"),
            ("1", "No leader, a problem was found, or the request was refused"),
            ("2", "Unknown: a wrong argument, a DynamoDB error, or a timeout"),
            ("other", "`run`, `lock`, `cron` and `serve` have their own statuses; see their help"),
        ],
        "ui" | "top" | "watch" | "completions" | "man" => {
            vec![("0", "Success, or stopped by the user"), ("2", "A wrong argument, or an error")]
        }
        _ => {
            let mut codes = vec![("0", "Success")];
            if let Some(meaning) = meaning_of_status_1(path) {
                codes.push(("1", meaning));
            }
            codes.push(("2", "Unknown: a wrong argument, a DynamoDB error, or a timeout"));
            if matches!(path, "pause" | "jobs pause") {
                codes.push(("3", "It was already paused, and that pause stays"));
            } else if path == "shards pause" {
                codes.push(("3", "One of the shards was already paused"));
            }
            codes
        }
    }
}

/// The meaning of exit status 1 for the command at `path`, or `None` if that command never exits with 1.
fn meaning_of_status_1(path: &str) -> Option<&'static str> {
    Some(match path {
        "status" => "No process leads or holds this name",
        "is-leader" => "That process does not lead",
        "history" | "resume" => "No such name, or a group of shards works under it",
        "list" => "A record is damaged, or the pattern matches nothing",
        "hand-off" => "The request was refused or ignored, or the same process leads again",
        "resign" => "The request was refused or ignored",
        "transfer" => "The request was refused or ignored, or another candidate took over",
        "pause" => "No such name, you answered no, somebody resumed, or work goes on under this name",
        "unlock" => "No such name, you answered no, or another term has begun",
        "repair" | "retire" => "No such name, or you answered no",
        "jobs" | "jobs list" => "A job is unhealthy, or there are no jobs",
        "jobs pause" => "Somebody resumed the job",
        "jobs trigger" => "With --wait: the run did not succeed",
        "jobs cancel" => "There was nothing to cancel",
        "shards owner" => "The shard has no owner",
        "shards checkpoint" => "The shard has no checkpoint",
        "shards add" => "A shard was removed, and still has its checkpoint",
        "shards pause" | "shards remove" => "The change was undone, or an election with this name has a leader",
        "shards drain" => "The change was undone before it took effect",
        "shards repair" => "You answered no",
        "shards" | "shards status" | "shards list" | "table" | "table check" | "doctor" => "A problem was found",
        _ => return None,
    })
}
