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
