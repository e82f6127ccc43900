//! Adds a condition or an assignment to expressions that a user has written.
//!
//! This reads only as much of DynamoDB's language as it needs: where the clauses of an update begin, and what they
//! change. DynamoDB itself checks the rest.

use std::collections::HashMap;

/// A word of an expression, including the `#` or `:` of a placeholder, or a single punctuation character.
struct Lexeme<'a> {
    text: &'a str,
    /// The byte offset in the expression at which the text ends.
    end: usize,
}

/// Splits an expression into lexemes, and drops the white space between them.
fn lexemes(expression: &str) -> Vec<Lexeme<'_>> {
    let mut lexemes = Vec::new();
    let mut chars = expression.char_indices().peekable();

    while let Some((start, first)) = chars.next() {
        if first.is_whitespace() {
            continue;
        }

        let mut end = start + first.len_utf8();
        if starts_word(first) {
            while let Some((offset, c)) = chars.next_if(|(_, c)| is_word_char(*c)) {
                end = offset + c.len_utf8();
            }
        }
        lexemes.push(Lexeme { text: &expression[start..end], end });
    }
    lexemes
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn starts_word(c: char) -> bool {
    is_word_char(c) || matches!(c, '#' | ':')
}

fn is_keyword(word: &str) -> bool {
    ["SET", "REMOVE", "ADD", "DELETE"].iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

/// One of the comma-separated parts of a clause, such as `a = :a` in `SET a = :a, b = :b`.
#[derive(Debug)]
struct Action<'a> {
    /// The keyword of its clause. Empty if the update does not begin with a keyword.
    keyword: &'a str,
    words: Vec<&'a str>,
}

impl Action<'_> {
    /// Whether a second application changes nothing. `names` has the names for which the placeholders stand.
    fn is_idempotent(&self, names: &HashMap<String, String>) -> bool {
        let path_length = self.path_length();
        let (path, rest) = self.words.split_at(path_length);
        if path.is_empty() {
            return false;
        }

        // A list index is left in `rest`, and so matches no case. That is intended, because a removal shifts the later
        // elements, and an index beyond the end appends to the list.
        match (self.keyword.to_ascii_uppercase().as_str(), rest) {
            ("REMOVE", []) => true,
            ("SET", ["=", value]) | ("DELETE", [value]) => is_value(value),
            ("SET", ["=", "if_not_exists", "(", tested_path @ .., ",", value, ")"]) => {
                is_value(value) && resolved(tested_path, names) == resolved(path, names)
            }
            _ => false,
        }
    }

    /// How many of the first words form a path into maps, such as `a.#b.c`.
    fn path_length(&self) -> usize {
        if !self.words.first().is_some_and(|word| is_name(word)) {
            return 0;
        }

        let mut length = 1;
        while let [".", name, ..] = self.words[length..]
            && is_name(name)
        {
            length += 2;
        }
        length
    }
}

fn is_value(word: &str) -> bool {
    word.starts_with(':')
}

fn is_name(word: &str) -> bool {
    word.starts_with(starts_word) && !is_value(word)
}

/// The words of a path, with each placeholder replaced by its name.
fn resolved<'a>(path: &[&'a str], names: &'a HashMap<String, String>) -> Vec<&'a str> {
    path.iter().map(|word| names.get(*word).map_or(*word, String::as_str)).collect()
}

/// The result of parsing an update expression: where an assignment can be added, and what the update does.
#[derive(Debug)]
pub(crate) struct Clauses<'a> {
    /// The byte offset after the keyword `SET`. `None` if the update has no `SET` clause.
    after_set: Option<usize>,
    actions: Vec<Action<'a>>,
}

impl<'a> Clauses<'a> {
    pub(crate) fn of(update: &'a str) -> Self {
        let mut after_set = None;
        let mut actions = Vec::new();

        let mut keyword = "";
        let mut depth = 0_usize;
        // A clause begins at the start or after a complete operand. Anywhere else, a word such as `SET` is the name of
        // an attribute.
        let mut clause_may_begin = true;

        for Lexeme { text, end } in lexemes(update) {
            if depth == 0 && clause_may_begin && is_keyword(text) {
                keyword = text;
                if after_set.is_none() && keyword.eq_ignore_ascii_case("SET") {
                    after_set = Some(end);
                }
                actions.push(Action { keyword, words: Vec::new() });
                clause_may_begin = false;
                continue;
            }

            match text {
                "(" | "[" => depth += 1,
                ")" | "]" => depth = depth.saturating_sub(1),
                _ => {}
            }
            clause_may_begin = matches!(text, ")" | "]") || text.starts_with(starts_word);

            if depth == 0 && text == "," {
                actions.push(Action { keyword, words: Vec::new() });
            } else if let Some(action) = actions.last_mut() {
                action.words.push(text);
            } else {
                actions.push(Action { keyword, words: vec![text] });
            }
        }

        Self { after_set, actions }
    }

    /// The attributes that the update changes, as names or placeholders of names.
    pub(crate) fn targets(&self) -> Vec<&'a str> {
        self.actions.iter().filter_map(|action| action.words.first().copied()).collect()
    }

    /// Whether a second application of the update leaves the item as the first one has left it. `names` has the names
    /// for which the placeholders stand.
    ///
    /// The actions can be judged separately, because an idempotent action reads at most the path that it changes, and
    /// DynamoDB refuses an update in which two actions change overlapping paths.
    pub(crate) fn is_idempotent(&self, names: &HashMap<String, String>) -> bool {
        self.actions.iter().all(|action| action.is_idempotent(names))
    }
}

/// Adds an assignment to the `SET` clause of `update`, or appends a `SET` clause if there is none. The rest of the text
/// does not change.
pub(crate) fn and_set(update: Option<&str>, assignment: &str) -> String {
    let Some(update) = update.filter(|update| !update.trim().is_empty()) else {
        return format!("SET {assignment}");
    };

    match Clauses::of(update).after_set {
        // The assignment goes first in the clause and ends with a comma, so that no text of the user becomes part of
        // it.
        Some(offset) => format!("{} {assignment},{}", &update[..offset], &update[offset..]),
        None => format!("{update} SET {assignment}"),
    }
}

/// Whether the parentheses in `condition` match. Only then does the condition stay one operand when it is put in
/// parentheses: `a) OR (b` would become `(a) OR (b)`.
pub(crate) fn is_balanced(condition: &str) -> bool {
    let mut depth = 0_i64;
    for c in condition.chars() {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        if depth < 0 {
            return false;
        }
    }
    depth == 0
}

/// Whether parentheses enclose the whole of a balanced `condition`, which they do not in `(a) OR (b)`.
fn is_parenthesized(condition: &str) -> bool {
    let inner = condition.trim().strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    inner.is_some_and(is_balanced)
}

/// A condition that requires both `condition` and `ours`.
pub(crate) fn and(condition: Option<&str>, ours: &str) -> String {
    match condition {
        // DynamoDB refuses redundant parentheses.
        Some(condition) if is_parenthesized(condition) => format!("{condition} AND ({ours})"),
        Some(condition) => format!("({condition}) AND ({ours})"),
        None => ours.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OURS: &str = "#f = :f";

    #[test]
    fn fence_assignment_joins_or_creates_set_clause() {
        for (theirs, merged) in [
            (None, "SET #f = :f"),
            (Some(" \t"), "SET #f = :f"),
            (Some("SET a = :a"), "SET #f = :f, a = :a"),
            (Some("set a = :a, b = :b"), "set #f = :f, a = :a, b = :b"),
            (Some("\n  Set\n    a = :a"), "\n  Set #f = :f,\n    a = :a"),
            (Some("SET#a=:a"), "SET #f = :f,#a=:a"),
            (Some("REMOVE a"), "REMOVE a SET #f = :f"),
            (Some("REMOVE a.b[0] SET c = :c"), "REMOVE a.b[0] SET #f = :f, c = :c"),
            (Some("ADD n :one DELETE tags :t"), "ADD n :one DELETE tags :t SET #f = :f"),
            // `set` is no keyword in a placeholder, a longer word, a path or a function, or where an operand must
            // follow.
            (Some("REMOVE #set, #SET"), "REMOVE #set, #SET SET #f = :f"),
            (Some("ADD n :set"), "ADD n :set SET #f = :f"),
            (Some("REMOVE offset, settings, set_, _set"), "REMOVE offset, settings, set_, _set SET #f = :f"),
            (Some("REMOVE info.set, list[1].set"), "REMOVE info.set, list[1].set SET #f = :f"),
            (Some("REMOVE set"), "REMOVE set SET #f = :f"),
            (
                Some("SET l = list_append(if_not_exists(set, :e), :set) ADD n :one"),
                "SET #f = :f, l = list_append(if_not_exists(set, :e), :set) ADD n :one",
            ),
            (Some("REMOVE été SET a = :a"), "REMOVE été SET #f = :f, a = :a"),
            // These updates are invalid, and DynamoDB refuses them with or without the assignment.
            (Some("REMOVE a,"), "REMOVE a, SET #f = :f"),
            (Some("a = :a"), "a = :a SET #f = :f"),
        ] {
            assert_eq!(and_set(theirs, OURS), merged, "{theirs:?}");
        }
    }

    #[test]
    fn update_expression_targets_are_parsed() {
        for (update, targets) in [
            ("SET a = b, #c = if_not_exists(d, :d) + :e", vec!["a", "#c"]),
            ("set a.b[0].c = :x remove d[1], #e.f add g :g delete h :h", vec!["a", "d", "#e", "g", "h"]),
            ("SET l = list_append(a, :b), m = :m", vec!["l", "m"]),
            ("SET remove = :x, add_ = remove REMOVE delete", vec!["remove", "add_", "delete"]),
            ("", vec![]),
        ] {
            assert_eq!(Clauses::of(update).targets(), targets, "{update}");
        }
    }

    fn is_idempotent(update: &str) -> bool {
        let names = HashMap::from([("#a".to_owned(), "a".to_owned()), ("#dotted".to_owned(), "a.b".to_owned())]);
        Clauses::of(update).is_idempotent(&names)
    }

    #[test]
    fn idempotent_updates_are_recognised() {
        for update in [
            "",
            " \n",
            "SET a = :a",
            "set #a=:a,b = :b",
            "SET a.#b.c = :add",
            "SET remove = :x",
            "SET a = :a, remove = :x REMOVE add",
            "REMOVE a, b.c SET n = :n DELETE tags :t, b.tags :t",
            "SET a.b = if_not_exists(a.b, :v), c = :c",
            "SET #a.b = if_not_exists(a.b, :v) REMOVE c",
        ] {
            assert!(is_idempotent(update), "{update}");
        }
    }

    #[test]
    fn counters_copies_and_list_indexes_are_not_idempotent() {
        for update in [
            "ADD n :one",
            "ADD n :one SET a = :a",
            "SET a = :a ADD n :one",
            "REMOVE a ADD n :one",
            "DELETE tags :t ADD n :one",
            "SET a = a + :one",
            "SET a = :one + a",
            "SET a = if_not_exists(a, :zero) + :one",
            "SET a = if_not_exists(a, :zero) + if_not_exists(a, :one)",
            "SET a = :a, l = list_append(l, :b)",
            "SET a = b",
            "SET a = #b",
            "SET a = if_not_exists(b, :b)",
            "SET a = if_not_exists(a, b)",
            "SET a = if_not_exists(a.b, :b)",
            "SET a.b = if_not_exists(#dotted, :b)",
            "SET l[3] = :a",
            "SET l[3] = if_not_exists(l[3], :a)",
            "SET a.l[3].b = :a",
            "SET a = :a REMOVE l[0]",
            "DELETE l[0] :t",
        ] {
            assert!(!is_idempotent(update), "{update}");
        }
    }

    #[test]
    fn malformed_updates_are_not_idempotent() {
        for update in ["SET", "SET a = :a,", "SET = :a", "REMOVE", "REMOVE a.", "DELETE :t", "a = :a", "APPEND l :a"] {
            assert!(!is_idempotent(update), "{update}");
        }
    }

    #[test]
    fn user_condition_is_parenthesised_as_one_operand() {
        assert_eq!(and(None, "ours"), "ours");
        assert_eq!(and(Some("a = :a OR b = :b"), "ours"), "(a = :a OR b = :b) AND (ours)");
        for (theirs, merged) in [
            ("(a OR b)", "(a OR b) AND (ours)"),
            (" (a OR (b))\n", " (a OR (b))\n AND (ours)"),
            ("(a) OR (b)", "((a) OR (b)) AND (ours)"),
            ("NOT (a)", "(NOT (a)) AND (ours)"),
            ("f(a)", "(f(a)) AND (ours)"),
        ] {
            assert_eq!(and(Some(theirs), "ours"), merged);
        }
        for balanced in ["a", "(a)", "a IN (:a) OR (b AND (c))", ""] {
            assert!(is_balanced(balanced), "{balanced}");
        }
        // `a) OR (b` would be merged to `(a) OR (b) AND (ours)`, which bypasses our condition whenever `a` holds.
        for unbalanced in ["a) OR (b", "(a", "a)", ")(", "a)("] {
            assert!(!is_balanced(unbalanced), "{unbalanced}");
        }
    }

    /// Names of attributes, some of which look like keywords.
    fn name() -> impl Strategy<Value = String> {
        prop_oneof![
            "[#a-z_][a-zA-Z0-9_]{0,6}".prop_filter("no bare keyword", |name| name != "#" && !is_keyword(name)),
            prop::sample::select(vec![
                "#set",
                "#SET",
                "#add",
                "offset",
                "settings",
                "SETs",
                "_delete",
                "a.set",
                "b.REMOVE.c",
                "l[0].Add"
            ])
            .prop_map(str::to_owned),
        ]
    }

    fn value() -> impl Strategy<Value = String> {
        prop_oneof![":[a-zA-Z0-9_]{1,6}", prop::sample::select(vec![":set", ":REMOVE"]).prop_map(str::to_owned)]
    }

    fn space() -> impl Strategy<Value = String> {
        prop::sample::select(vec![" ", "  ", "\n", "\t ", " \r\n  "]).prop_map(str::to_owned)
    }

    fn operand() -> impl Strategy<Value = String> {
        prop_oneof![
            name(),
            value(),
            (name(), value()).prop_map(|(name, value)| format!("{name} + {value}")),
            (name(), value()).prop_map(|(name, value)| format!("if_not_exists({name}, {value})")),
            (name(), value()).prop_map(|(name, value)| format!("list_append(if_not_exists({name},{value}), {value})")),
        ]
    }

    /// Generates a clause as a pair: the keyword in a random mix of upper and lower case, and the text after the
    /// keyword.
    fn clause(keyword: &'static str) -> impl Strategy<Value = (String, String)> {
        let action = match keyword {
            "SET" => (name(), operand()).prop_map(|(name, operand)| format!("{name}={operand}")).boxed(),
            "REMOVE" => name().boxed(),
            _ => (name(), value()).prop_map(|(name, value)| format!("{name} {value}")).boxed(),
        };
        let cased = prop::collection::vec(any::<bool>(), keyword.len()).prop_map(move |upper| {
            let case = |(c, upper): (char, bool)| if upper { c } else { c.to_ascii_lowercase() };
            keyword.chars().zip(upper).map(case).collect::<String>()
        });
        let actions = (space(), prop::collection::vec(action, 1..4), prop::sample::select(vec![",", ", ", " ,\n"]));
        (cased, actions)
            .prop_map(|(keyword, (space, actions, comma))| (keyword, format!("{space}{}", actions.join(comma))))
    }

    fn update() -> impl Strategy<Value = Vec<(String, String)>> {
        let all = (clause("SET"), clause("REMOVE"), clause("ADD"), clause("DELETE"));
        let all = all.prop_map(|(set, remove, add, delete)| vec![set, remove, add, delete]);
        (all.prop_shuffle(), 0_usize..=4).prop_map(|(mut clauses, count)| {
            clauses.truncate(count);
            clauses
        })
    }

    proptest! {
        /// The merged update has all of the user's clauses unchanged, and has our assignment exactly once.
        #[test]
        fn fence_assignment_is_added_once_to_any_update(clauses in update(), space in space()) {
            let write = |clauses: &[(String, String)]| {
                clauses.iter().map(|(keyword, rest)| format!("{keyword}{rest}")).collect::<Vec<_>>().join(&space)
            };
            let theirs = write(&clauses);
            let mut expected = clauses.clone();
            match expected.iter_mut().find(|(keyword, _)| keyword.eq_ignore_ascii_case("SET")) {
                Some((_, rest)) => *rest = format!(" {OURS},{rest}"),
                None if clauses.is_empty() => expected.push(("SET".into(), format!(" {OURS}"))),
                None => {
                    let (_, last) = expected.last_mut().unwrap();
                    last.push_str(&format!(" SET {OURS}"));
                }
            }
            let merged = and_set(Some(&theirs), OURS);
            prop_assert_eq!(&merged, &write(&expected));
            prop_assert_eq!(merged.matches(OURS).count(), 1);
            let mut targets = Clauses::of(&theirs).targets();
            targets.push("#f");
            targets.sort_unstable();
            let mut after = Clauses::of(&merged).targets();
            after.sort_unstable();
            prop_assert_eq!(after, targets, "only our attribute is changed in addition");
        }

        /// Even for a text that is no valid update, `and_set` does not panic, loses nothing, and splits no character.
        #[test]
        fn arbitrary_update_text_is_preserved(theirs in "\\PC*") {
            let merged = and_set(Some(&theirs), OURS);
            let without = merged.replacen(&format!(" {OURS},"), "", 1);
            prop_assert!(without == theirs || merged == format!("{theirs} SET {OURS}") || theirs.trim().is_empty(), "{merged}");
        }
    }
}
