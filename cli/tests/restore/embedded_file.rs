//! The section "The embedded file".

use crate::older_state::{assert_tokens_rise_with_each_restore, lose_and_restore};
use crate::page::block;
use crate::site::Site;

#[test]
fn restore_repeats_no_run_and_lowers_no_token() {
    let site = Site::with_embedded_file();
    let restore = || _ = site.paste(&block(".restore")).ok();

    let restored = lose_and_restore(&site, &block(".backup"), restore, &[block("UPDATE locks")]);

    restored.assert_nothing_repeats();
}

#[test]
fn tokens_rise_with_each_restore_of_one_backup() {
    let site = Site::with_embedded_file();
    let restore = || _ = site.paste(&block(".restore")).ok();

    assert_tokens_rise_with_each_restore(&site, &block(".backup"), restore, &block("UPDATE locks"));
}

/// SQLite takes a missing file for an empty database.
#[test]
fn missing_file_replaces_neither_the_table_nor_the_backup() {
    let site = Site::with_embedded_file();
    let next_token = || site.paste("dynamo-elector lock migrate -- printenv ELECTION_FENCING_TOKEN").ok().stdout;
    assert_eq!(next_token(), "1\n");

    assert_ne!(site.paste(&block(".restore")).code, 0);
    assert_eq!(next_token(), "2\n");

    site.paste(&block(".backup")).ok();
    site.paste("rm locks.db*").ok();
    assert_ne!(site.paste(&block(".backup")).code, 0);
    site.paste(&block(".restore")).ok();
    assert_eq!(next_token(), "3\n");
}

/// The engine creates its file with the same mode.
#[test]
fn only_the_owner_can_read_the_backup_and_the_restored_file() {
    let site = Site::with_embedded_file();
    let paste_with_usual_umask = |text| site.paste(&format!("umask 022\n{}", block(text)));
    let mode = |file| site.paste(&format!("stat --printf %a {file}")).ok().stdout;

    // If this attempt left an empty file, the backup would keep that file's mode.
    assert_ne!(paste_with_usual_umask(".restore").code, 0);
    paste_with_usual_umask(".backup").ok();
    assert_eq!(mode("backup.db"), "600");

    site.paste("rm locks.db*").ok();
    paste_with_usual_umask(".restore").ok();
    assert_eq!(mode("locks.db"), "600");
}

/// The last client to close the file locks it for a moment.
#[test]
fn backup_waits_while_the_file_is_locked() {
    let site = Site::with_embedded_file();
    site.paste("true").ok();
    let lock_file = "'PRAGMA locking_mode=EXCLUSIVE; BEGIN EXCLUSIVE' '.shell echo > locked; sleep 2'";
    let _client = site.start(&format!("sqlite3 locks.db {lock_file}"));
    site.place.wait_for_line("locked", "");

    site.paste(&block(".backup")).ok();

    assert_eq!(site.paste("sqlite3 backup.db 'SELECT count(*) FROM locks'").ok().stdout, "0\n");
}
