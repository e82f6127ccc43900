//! Checks that users can copy the usage lines and examples of the help, by parsing them from the rendered pages.

use super::*;

/// Renders every help page, and returns the path and the text of each.
fn pages() -> Vec<(Vec<String>, String)> {
    fn add(command: &Command, path: &[String], pages: &mut Vec<(Vec<String>, String)>) {
        let words = ["dynamo-elector", "help"].map(str::to_owned).into_iter().chain(path.iter().cloned());
        let help = help_pages::with_full_help(Options::command()).try_get_matches_from(words).unwrap_err();
        pages.push((path.to_vec(), help.to_string()));
        for subcommand in command.get_subcommands() {
            add(subcommand, &[path, &[subcommand.get_name().to_owned()]].concat(), pages);
        }
    }

    let mut pages = Vec::new();
    add(&Options::command(), &[], &mut pages);
    assert!(pages.len() > 45, "{}", pages.len());
    pages
}

/// Asserts that `words` parse, and that they select the subcommand at `path`.
fn assert_parses(words: &[String], path: &[String]) {
    let parsed = input::lenient(Options::command()).try_get_matches_from(words);
    let mut matches = &parsed.unwrap_or_else(|error| panic!("{}: {error}", words.join(" ")));
    for word in path {
        let (name, subcommand) = matches.subcommand().unwrap();
        assert_eq!(name, word, "{words:?}");
        matches = subcommand;
    }
}

/// Replaces a placeholder of a usage line with a sample value, and keeps a literal word as it is. Optional arguments,
/// in square brackets, are left out unless `with_optional` is set.
fn sample_argument(word: &str, path: &[String], with_optional: bool) -> Option<String> {
    let is_optional = word.starts_with('[');
    if word == "[OPTIONS]" || (is_optional && !with_optional) {
        return None;
    }

    let value = match word.trim_end_matches('.').trim_matches(['<', '>', '[', ']']) {
        _ if !is_optional && !word.contains('<') => word,
        "COMMAND" => match path.first().map(String::as_str) {
            None | Some("jobs" | "shards") => "list",
            Some("table") => "check",
            Some(_) => "true",
        },
        "FROM" | "UNTIL" => "2026-12-01T00:00:00Z",
        "ROLE" => "candidate",
        "SHELL" => "bash",
        "COUNT" => "4",
        "unix:<FILE" => "unix:socket",
        _ => "word",
    };
    Some(value.to_owned())
}

#[test]
fn each_usage_line_parses() {
    for (path, page) in pages() {
        let usage = page.split_once("Usage: ").unwrap().1.split("\n\n").next().unwrap();
        for line in usage.lines() {
            for with_optional in [false, true] {
                let words = line.split_whitespace().filter_map(|word| sample_argument(word, &path, with_optional));
                assert_parses(&words.collect::<Vec<_>>(), &path);
            }
        }
    }
}

#[test]
fn each_help_page_has_an_example_that_parses() {
    for (path, page) in pages() {
        let example = page.split_once("Example: ").unwrap_or_else(|| panic!("{path:?} has no example")).1;
        let words = example.split("\n\n").next().unwrap().split_whitespace();
        assert_parses(&words.map(|word| word.trim_matches('\'').to_owned()).collect::<Vec<_>>(), &path);
    }
}

#[test]
fn each_verb_is_in_one_group() {
    let mut program = Options::command();
    program.build();
    let mut verbs: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
    let mut grouped: Vec<_> = help_texts::GROUPS.iter().flat_map(|(_, verbs)| verbs.iter().copied()).collect();
    verbs.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, verbs);
}
