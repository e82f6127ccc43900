//! The sections "Move the table" and "The table was deleted", whose backups have the table's last state.

use std::collections::BTreeSet;

use dynamo_elector_rig::checks::case;
use jiff::Timestamp;

use crate::fleet::{Fleet, migrate};
use crate::journal::Journal;
use crate::page::block;
use crate::site::Site;

/// Runs a fleet, stops it with requests that it has not served, calls `restore`, and starts the fleet again.
fn assert_nothing_is_lost(site: &Site, restore: impl FnOnce()) {
    site.place.write("gate", "");
    let fleet = Fleet::start(site);
    migrate(site, "v1");
    site.paste("dynamo-elector jobs cron pause unwanted --reason harmful").ok();
    fleet.stop();
    site.paste("dynamo-elector jobs cron trigger slow").ok();
    site.paste("dynamo-elector jobs cron backfill report 2020-01-01 2020-01-03").ok();
    let before = Journal::take(site);

    restore();
    let fleet = Fleet::start(site);
    migrate(site, "v1");
    Journal::wait_for(site, "slow@", 1);
    Journal::wait_for(site, "report@", 3);
    fleet.stop();

    let after = Journal::take(site);
    let _case = case!(before, after);
    assert_eq!(after.repeated_since(&before), BTreeSet::new());
    assert_eq!(after.stale_tokens_since(&before), BTreeSet::new());
    assert_eq!(after.ids("unwanted@"), BTreeSet::new());

    let second = |id: &str| id.split_once('@').unwrap().1.parse::<Timestamp>().unwrap().as_second();
    for job in ["tick@", "sweep@"] {
        let last_before = second(before.ids(job).last().unwrap());
        let first_after = second(after.ids(job).first().unwrap());
        assert_eq!(first_after, last_before + 2, "{job} must lose no occurrence");
    }
    for shard in ["shard-0@", "shard-1@"] {
        let next_item = format!("{shard}{}", before.ids(shard).len() + 1);
        assert!(after.ids(shard).contains(next_item.as_str()), "{next_item} is missing");
    }
}

#[test]
fn move_loses_nothing() {
    let site = Site::on_ministack();

    assert_nothing_is_lost(&site, || {
        site.paste(&block("create-backup")).ok();
        site.restore_backup();
        site.paste("aws dynamodb delete-table --table-name locks").ok();
    });
}

/// MiniStack makes no backup when it deletes a table, and lists backups of all types. So the test makes that backup.
#[test]
fn deleted_table_comes_back_under_its_name() {
    let site = Site::on_ministack();

    assert_nothing_is_lost(&site, || {
        site.paste("aws dynamodb create-backup --table-name locks --backup-name DeletedTableBackup").ok();
        site.paste("aws dynamodb delete-table --table-name locks").ok();

        let listed = site.paste(&block("list-backups")).ok().stdout;
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
        site.paste(&format!("BACKUP={}", listed["BackupSummaries"][0]["BackupArn"])).ok();
        site.paste(&block("restore-table-from-backup").replace("locks-2", "locks")).ok();
        site.paste(&block("wait table-exists")).ok();
    });
}
