//! Finds the comment and the expanded variables in a job's command, by the shell's rules for quotes.

use std::collections::BTreeSet;

/// What [`scan`] has found in a command.
#[derive(Debug, Default)]
pub(super) struct CommandSyntax<'a> {
    /// The end of the command, from an unquoted `#` that begins a word.
    pub(super) comment: Option<&'a str>,
    /// The variables that the command expands, unless an earlier part of the command has assigned them.
    pub(super) expanded: BTreeSet<&'a str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quoting {
    /// The text is not quoted, or is in parentheses, in which quoting starts anew.
    Plain,
    Double,
    Single,
    /// Single quotes around the script of another shell, as in `bash -c '…'`. That shell expands its variables.
    Script,
}

pub(super) fn scan(command: &str) -> CommandSyntax<'_> {
    let mut syntax = CommandSyntax::default();
    let mut open_quotes = Vec::new();
    let mut word_start = 0;
    let mut previous_word = "";
    // An assignment takes effect only after its own part of the command, as in `A=$A ./x`.
    let mut assigning = Vec::new();
    let mut assigned = BTreeSet::new();

    let mut characters = command.char_indices();
    while let Some((at, character)) = characters.next() {
        let quoting = open_quotes.last().copied().unwrap_or(Quoting::Plain);
        match (quoting, character) {
            (Quoting::Single | Quoting::Script, '\'') | (Quoting::Double, '"') => _ = open_quotes.pop(),
            (Quoting::Single, _) => {}
            (Quoting::Plain | Quoting::Double, '\\') => _ = characters.next(),
            (_, '$') if command[at..].starts_with("$(") && quoting != Quoting::Script => {
                characters.next();
                open_quotes.push(Quoting::Plain);
                word_start = at + 2;
            }
            (_, '$') => {
                syntax.expanded.extend(expanded_name(&command[at + 1..]).filter(|name| !assigned.contains(name)))
            }
            (Quoting::Double | Quoting::Script, _) => {}
            (Quoting::Plain, '"') => open_quotes.push(Quoting::Double),
            (Quoting::Plain, '\'') if is_script_option(previous_word) => open_quotes.push(Quoting::Script),
            (Quoting::Plain, '\'') => open_quotes.push(Quoting::Single),
            (Quoting::Plain, '#') if at == word_start => {
                syntax.comment = Some(&command[at..]);
                break;
            }
            (Quoting::Plain, '=') if command[word_start..at].chars().rev().all(is_in_name) => {
                assigning.push(&command[word_start..at])
            }
            (Quoting::Plain, ')') => _ = open_quotes.pop(),
            (Quoting::Plain, ' ' | '\t' | ';' | '&' | '|' | '(') => {
                if at > word_start {
                    previous_word = &command[word_start..at];
                }
                word_start = at + 1;
                match character {
                    '(' => open_quotes.push(Quoting::Plain),
                    ';' | '&' | '|' if open_quotes.is_empty() => assigned.extend(assigning.drain(..)),
                    _ => {}
                }
            }
            (Quoting::Plain, _) => {}
        }
    }
    syntax
}

/// Whether `word` is a shell's option `-c`, alone or combined with others as in `-lc`.
fn is_script_option(word: &str) -> bool {
    word.starts_with('-') && !word.starts_with("--") && word.ends_with('c')
}

/// The variable's name in the text after a `$`, which may have the form `NAME`, `{NAME…}` or `{#NAME}`.
fn expanded_name(text: &str) -> Option<&str> {
    let text = text.strip_prefix("{#").or_else(|| text.strip_prefix('{')).unwrap_or(text);
    let end = text.find(|character| !is_in_name(character)).unwrap_or(text.len());
    if end == 0 { None } else { Some(&text[..end]) }
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
