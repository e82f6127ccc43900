//! The section "Restore an older state".

use std::collections::BTreeSet;
use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::exit;
use jiff::Timestamp;

use crate::fleet::{Fleet, begin_unfinished_work, finish_work, migrate, run_requested_jobs_again, use_lock};
use crate::journal::Journal;
use crate::page::{block, command};
use crate::site::Site;

/// This name looks like that of a checkpoint, and needs quotes in JSON.
const ODD_LOCK: &str = r#"käse#shard#"1\"#;

/// What a fleet has done before its stop, and after the restore.
pub(crate) struct Restored {
    before: Journal,
    after: Journal,
    stopped: Timestamp,
}

/// Runs a fleet, and pastes `back_up` in the middle of its work. Then lets the fleet go on, stops it, and follows the
/// page's steps. `restore` is step 2, and `loops` are steps 4 and 5.
pub(crate) fn lose_and_restore(site: &Site, back_up: &str, restore: impl FnOnce(), loops: &[String]) -> Restored {
    let fleet = Fleet::start(site);
    migrate(site, "v1");
    use_lock(site, ODD_LOCK);
    begin_unfinished_work(site);
    site.paste(back_up).ok();

    // The backup lacks all of this. The restart raises the fencing tokens.
    finish_work(site);
    migrate(site, "v2");
    use_lock(site, ODD_LOCK);
    use_lock(site, "newer");
    use_lock(site, "newer");
    fleet.stop();
    let fleet = Fleet::start(site);
    site.paste("dynamo-elector jobs cron pause unwanted --reason harmful").ok();
    fleet.stop();
    let before = Journal::take(site);

    let stopped = site.paste(&format!("{}; echo $STOPPED", command("STOPPED="))).ok().stdout.trim().parse().unwrap();
    restore();
    site.paste(&command("lock NAME -- true").replace("NAME", "newer")).ok();
    for block in loops {
        assert_eq!(site.paste(block).ok().stdout, "done\n");
    }
    site.paste(&command("repair").replace("NAME", "orders")).ok();
    let pause = site.paste(&command("pause JOB").replace("NAME", "cron").replace("JOB", "unwanted"));
    assert!([0, exit::UNKNOWN].contains(&pause.code), "{pause:?}");
    site.paste(&command("--once KEY").replace("NAME", "migrate").replace("KEY", "v2")).ok();

    let fleet = Fleet::start(site);
    run_requested_jobs_again(site);
    for key in ["v1", "v2", "v3"] {
        migrate(site, key);
    }
    use_lock(site, ODD_LOCK);
    use_lock(site, "newer");
    Journal::wait_for_more(site, "tick@", 1);
    fleet.stop();

    Restored { before, after: Journal::take(site), stopped }
}

impl Restored {
    pub(crate) fn assert_nothing_repeats(&self) {
        let Self { before, after, stopped } = self;
        let _case = case!(before, after);

        // The page says that shards repeat their work.
        assert_eq!(after.repeated_since(before), BTreeSet::from(["shard-0", "shard-1"]));
        assert_eq!(after.stale_tokens_since(before), BTreeSet::new());
        assert_eq!(after.ids("migrate@"), BTreeSet::from(["migrate@v3"]));
        assert_eq!(after.ids("unwanted@"), BTreeSet::new());

        // Both jobs are due at each even second.
        let first_due = *stopped + Duration::from_secs(if stopped.as_second() % 2 == 0 { 2 } else { 1 });
        for job in ["tick@", "sweep@"] {
            assert_eq!(after.ids(job).first().copied(), Some(format!("{job}{first_due}").as_str()));
        }
    }
}

fn the_two_loops() -> [String; 2] {
    [block("ADD fencingToken"), block("SET scheduleState")]
}

#[test]
fn restore_repeats_no_run_and_lowers_no_token() {
    let site = Site::on_ministack();

    let restored = lose_and_restore(&site, &block("create-backup"), || site.restore_backup(), &the_two_loops());

    restored.assert_nothing_repeats();
}

#[test]
fn restore_without_the_two_loops_repeats_each_kind_of_run_and_lowers_tokens() {
    let site = Site::on_ministack();

    let Restored { before, after, .. } =
        lose_and_restore(&site, &block("create-backup"), || site.restore_backup(), &[]);

    let repeated = ["export", "flaky", "report", "shard-0", "shard-1", "slow", "sweep", "tick"];
    assert_eq!(after.repeated_since(&before), BTreeSet::from(repeated));
    assert!(before.ids("slow@").is_subset(&after.ids("slow@")), "both the run and the waiting trigger must repeat");
    assert_eq!(after.stale_tokens_since(&before), BTreeSet::from(["cron", ODD_LOCK, "newer", "rust"]));
}

#[test]
fn loops_do_not_print_done_after_an_error() {
    let site = Site::on_ministack();
    Fleet::start(&site).stop();
    site.paste(&command("STOPPED=")).ok();
    let [raise_tokens, mark_runs] = the_two_loops();

    let missing_table = "export DYNAMO_ELECTOR_TABLE=missing";
    let denied_write = r#"export DYNAMO_ELECTOR_TABLE=locks
        aws() { if [ "$2" = update-item ]; then echo AccessDenied >&2; return 1; fi; command aws "$@"; }
        export -f aws"#;
    for (fault, block, cause) in [
        (missing_table, &raise_tokens, "ResourceNotFound"),
        (missing_table, &mark_runs, "ResourceNotFound"),
        (denied_write, &raise_tokens, "AccessDenied"),
        (denied_write, &mark_runs, "AccessDenied"),
        ("STOPPED='2027-01-03 02:00'", &mark_runs, "does not match format"),
        ("unset STOPPED", &mark_runs, "STOPPED"),
    ] {
        let _case = case!(fault, block);

        // A terminal goes on after an error, so the block must stop by itself.
        let done = site.paste(&format!("set +e\n{fault}\n{block}"));

        assert_ne!(done.code, 0);
        assert_lacks(done.stdout, "done");
        assert_contains(done.stderr, cause);
    }
}

/// Restores one backup twice, and repeats `raise_tokens` the first time.
pub(crate) fn assert_tokens_rise_with_each_restore(site: &Site, back_up: &str, restore: impl Fn(), raise_tokens: &str) {
    let next_token = || -> u64 {
        let holder = site.paste("dynamo-elector lock migrate -- printenv ELECTION_FENCING_TOKEN");
        holder.ok().stdout.trim().parse().unwrap()
    };
    next_token();
    site.paste(back_up).ok();
    site.paste(&command("STOPPED=")).ok();

    restore();
    site.paste(raise_tokens).ok();
    site.paste(raise_tokens).ok();
    let after_first_restore = next_token();

    // The embedded file's command reads the time in whole seconds.
    std::thread::sleep(Duration::from_secs(2));
    restore();
    site.paste(raise_tokens).ok();
    assert_in_range("the token after the second restore", next_token(), after_first_restore + 1..);

    // An operator may have raised a token beyond the time.
    site.paste("dynamo-elector --fence-record repair migrate --yes --above 1000000000000000000").ok();
    site.paste("export DYNAMO_ELECTOR_FENCE_RECORD=true").ok();
    site.paste(raise_tokens).ok();
    assert_in_range("the token that was large", next_token(), 1_000_001_000_000_000_000..);
}

#[test]
fn tokens_rise_with_each_restore_of_one_backup() {
    let site = Site::on_ministack();
    let restore = || {
        site.paste("aws dynamodb delete-table --table-name locks-2 || true").ok();
        site.paste(&block("restore-table-from-backup")).ok();
        site.paste("aws dynamodb wait table-exists --table-name locks-2").ok();
    };

    assert_tokens_rise_with_each_restore(&site, &block("create-backup"), restore, &block("ADD fencingToken"));
}

/// MiniStack restores the present state, whatever the time is.
#[test]
fn restore_to_a_point_in_time_is_accepted() {
    let site = Site::on_ministack();
    site.paste("dynamo-elector lock migrate -- true").ok();
    site.paste(&format!("DYNAMO_ELECTOR_TABLE=locks\n{}", block("wait table-exists"))).ok();

    site.paste(r#"export DYNAMO_ELECTOR_TABLE=locks-2; TIME="$(date -u +%FT%TZ)""#).ok();
    site.paste(&block("restore-table-to-point-in-time")).ok();
    site.paste(&block("wait table-exists")).ok();

    assert_eq!(site.paste("dynamo-elector lock migrate -- printenv ELECTION_FENCING_TOKEN").ok().stdout, "2\n");
}
