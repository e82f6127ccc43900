//! Rewords the library's messages for users of the command line.
//!
//! Advice is only text within a message, so it has to be found by its wording. A test fails if the library changes that.

/// The library's advice for a missing table. Its replacement names the table, so it is not in [`REPLACEMENTS`].
pub(super) const MISSING_TABLE: &str = "no such table; check the Region and the name first, and if both are right, \
                                        restore a deleted table or create a first one";

/// Each phrase of the library, with that of the command line.
const REPLACEMENTS: &[(&str, &str)] = &[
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

/// Replaces advice that names the library's Rust API with advice that names the equivalent options and commands.
pub(super) fn replace_library_phrases(message: &str) -> String {
    let mut message = message.to_owned();
    for (library_phrase, cli_phrase) in REPLACEMENTS {
        message = message.replace(library_phrase, cli_phrase);
    }
    message
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    /// The phrases that are in several messages, with their number. Otherwise one of these could change unnoticed.
    const REPEATED: [(&str, usize); 4] = [
        ("fencing_tokens(FencingTokens::FenceRecord)", 4),
        ("Repair::above", 2),
        ("Repair::newer_format", 2),
        ("a newer version of this crate", 3),
    ];

    /// The code below `path`, without comments and unit tests. A string that continues on the next line is joined.
    fn code_below(path: &Path) -> String {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().map(|entry| code_below(&entry.unwrap().path())).collect();
        }
        if path.extension().is_none_or(|extension| extension != "rs") {
            return String::new();
        }

        let text = fs::read_to_string(path).unwrap();
        let lines = text.lines().map(str::trim_start).take_while(|line| *line != "mod tests {");
        let lines: Vec<&str> = lines.filter(|line| !line.starts_with("//")).collect();
        lines.join("\n").replace("\\\n", "")
    }

    #[test]
    fn library_has_each_phrase_that_is_replaced() {
        let code = code_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../src"));

        for phrase in REPLACEMENTS.iter().map(|(phrase, _)| *phrase).chain([MISSING_TABLE]) {
            let expected = REPEATED.iter().find(|(repeated, _)| *repeated == phrase).map_or(1, |(_, number)| *number);
            assert_eq!(code.matches(phrase).count(), expected, "the library's messages with {phrase:?}");
        }
    }
}
