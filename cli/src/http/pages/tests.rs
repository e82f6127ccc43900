//! Tests of single parts of pages, with texts and times that an end-to-end test can't easily produce.

use std::time::Duration;

use maud::html;

use super::charts::{term_colours, timeline};
use super::layout::{advertised_address, format_message};
use super::page_state::html_response;
use crate::view::Term;
use crate::view::problem::unlock_command;

/// A term that began `began` seconds ago. Unless it is still running, its lease expired `ended` seconds ago.
fn term(owner: &str, began: u64, ended: Option<u64>) -> Term {
    Term {
        began_ago: Duration::from_secs(began),
        ended_ago: ended.map(Duration::from_secs),
        release: Some(dynamo_elector::ReleaseOutcome::Expired),
        is_alive: ended.is_none(),
        is_end_known: true,
        ..Term::new(owner, None, None)
    }
}

#[test]
fn only_web_addresses_are_links() {
    for link in ["http://10.0.0.7:8080", "https://web-3.example/a?b=c"] {
        assert!(advertised_address(link).into_string().starts_with(&format!("<a href=\"{link}\"")), "{link}");
    }

    for text in
        ["javascript:alert(1)", "JAVASCRIPT://x/%0aalert(1)", "data:text/html,x", "//evil.example", "10.0.0.7", ""]
    {
        assert_eq!(advertised_address(text).into_string(), text);
    }
    assert_eq!(advertised_address("\"><b>").into_string(), "&quot;&gt;&lt;b&gt;");
}

#[test]
fn bidi_overrides_are_replaced() {
    let page = html! { strong { "web\u{202e}3" } " since 08:05" };
    assert_eq!(html_response(page).0, "<strong>web\u{fffd}3</strong> since 08:05");
}

#[test]
fn only_plain_words_in_backticks_become_code() {
    let advice = format_message("grant the policy `scheduler`, or run `table policy`.").into_string();
    assert_eq!(advice, "grant the policy <code>scheduler</code>, or run <code>table policy</code>.");
    for (text, expected) in [("a`b`c ` d", "a`b`c ` d"), ("web `<b>` leads", "web `&lt;b&gt;` leads")] {
        assert_eq!(format_message(text).into_string(), expected);
    }
}

#[test]
fn command_in_backticks_becomes_code_whatever_the_name() {
    for name in ["billing", "team@eu", "nightly billing", "größe", "it's", "a`b", "a `b` c"] {
        let command = unlock_command(name, "web-1", Some(7));

        let advice = format_message(&format!("Run `{command}` or `retire`."));

        assert_eq!(
            advice.into_string(),
            html! { "Run " code { (command) } " or " code { "retire" } "." }.into_string()
        );
    }
}

#[test]
fn owner_keeps_its_colour_when_terms_are_added() {
    let mut terms = vec![term("b", 20, Some(10)), term("a", 30, Some(20))];
    let before = term_colours(&terms);
    assert_ne!(before[0], before[1]);

    terms.insert(0, term("a", 10, None));
    assert_eq!(term_colours(&terms), [before[1], before[0], before[1]]);

    // Colours are reused if there are more owners than colours.
    let many: Vec<_> = (0..50).map(|number| term(&number.to_string(), 50 - number, None)).collect();
    assert!(term_colours(&many).iter().all(|colour| *colour < 8));
}

#[test]
fn timeline_has_terms_gaps_and_forced_ends() {
    let terms = [term("b", 25, None), term("a", 100, Some(50))];
    let svg = timeline(&terms, &term_colours(&terms)).into_string();
    for part in
        ["x=\"0.00%\" y=\"6\" width=\"50.00%\"", "x=\"75.00%\" y=\"6\" width=\"25.00%\"", "a: died or could not write"]
    {
        assert!(svg.contains(part), "{part}: {svg}");
    }
}
