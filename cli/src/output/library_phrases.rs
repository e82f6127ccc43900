//! Rewords the library's messages for users of the command line.

/// Replaces advice that names the library's Rust API with advice that names the equivalent options and commands.
pub(super) fn replace_library_phrases(message: &str) -> String {
    let replacements = [
        (
            "build the elector on one without delete_on_release or FencingTokens::Disabled, and use \
             FencingTokens::FenceRecord if Java clients share the record",
            "add --fence-record to --lease-format java",
        ),
        ("fencing_tokens(FencingTokens::FenceRecord)", "--fence-record"),
        ("then repair the group", "then run `shards NAME repair`"),
        ("Repair::above", "--above"),
        ("Repair::newer_format", "--newer-format"),
        (
            "the work keeps returning immediately, which ends the term each time: keep it running until \
             cancelled() fires, or use stop_after_success(true) for a one-time job",
            "the command keeps exiting immediately, and runs again each time: for a single run, add --on-success exit",
        ),
        (
            "the work ignored its cancellation token, and was dropped at the drain deadline: return when cancelled() \
             fires, or raise drain_timeout",
            "the lease ran out before this process had finished cleaning up",
        ),
        (
            "something still held a Leadership, a view of it or a guard at the drain deadline, so no release was \
             written: drop them when cancelled() fires, or use abort_on_drain_timeout(true)",
            "the lease ran out before this process could release it",
        ),
        (
            "the work ignored its cancellation token, and was dropped when the lost lease ran out: return when \
             cancelled() fires, or run its waits under guard(..)",
            "the lease ran out before this process had finished cleaning up",
        ),
        (
            "something still held a Leadership, a view of it or a guard when the lost lease ran out, so no release was \
             written: drop them when cancelled() fires",
            "the lease ran out before this process could release it",
        ),
        (
            "a wait that is shorter than the lease needs take_over_if_dead() to find out",
            "only a wait of a whole lease finds out",
        ),
        ("sort_key_value is set, but the client has no sort_key_name", "--sort-value is set, but --sort-key is not"),
        ("a newer version of this crate", "a newer version of dynamo-elector"),
        // The library says that it asks the credentials provider again, but the command line exits instead.
        ("; it is asked again", "; check your AWS credentials and --profile"),
    ];

    let mut message = message.to_owned();
    for (library_phrase, cli_phrase) in replacements {
        message = message.replace(library_phrase, cli_phrase);
    }
    message
}
