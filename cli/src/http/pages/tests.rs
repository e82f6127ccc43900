//! Parts of pages, with text and times that are hard to bring about.

use std::time::Duration;

use maud::html;

use super::charts::{colours, timeline};
use super::layout::{advertised, message};
use super::page_state::respond;
use crate::view::Term;

fn term(owner: &str, began: u64, ended: Option<u64>) -> Term {
    let (began, ended) = (Duration::from_secs(began), ended.map(Duration::from_secs));
    let (release, is_alive) = (Some(dynamo_elector::ReleaseOutcome::Expired), ended.is_none());
    Term { began_ago: began, ended_ago: ended, release, is_alive, is_end_known: true, ..Term::new(owner, None, None) }
}

#[test]
fn only_web_addresses_are_links() {
    for link in ["http://10.0.0.7:8080", "https://web-3.example/a?b=c"] {
        assert!(advertised(link).into_string().starts_with(&format!("<a href=\"{link}\"")), "{link}");
    }
    for text in
        ["javascript:alert(1)", "JAVASCRIPT://x/%0aalert(1)", "data:text/html,x", "//evil.example", "10.0.0.7", ""]
    {
        assert_eq!(advertised(text).into_string(), text);
    }
    assert_eq!(advertised("\"><b>").into_string(), "&quot;&gt;&lt;b&gt;");
}

#[test]
fn text_of_records_turns_no_other_text() {
    let page = html! { strong { "web\u{202e}3" } " since 08:05" };
    assert_eq!(respond(page).0, "<strong>web\u{fffd}3</strong> since 08:05");
}

#[test]
fn quoted_words_are_code_and_other_text_stays_text() {
    let advice = message("grant the policy `scheduler`, or run `table policy`.").into_string();
    assert_eq!(advice, "grant the policy <code>scheduler</code>, or run <code>table policy</code>.");
    for (text, expected) in [("a`b`c ` d", "a`b`c ` d"), ("web `<b>` leads", "web `&lt;b&gt;` leads")] {
        assert_eq!(message(text).into_string(), expected);
    }
}

#[test]
fn owner_keeps_its_colour() {
    let mut terms = vec![term("b", 20, Some(10)), term("a", 30, Some(20))];
    let before = colours(&terms);
    assert_ne!(before[0], before[1]);
    terms.insert(0, term("a", 10, None));
    assert_eq!(colours(&terms), [before[1], before[0], before[1]]);
    // There are more owners than colours.
    let many: Vec<_> = (0..50).map(|number| term(&number.to_string(), 50 - number, None)).collect();
    assert!(colours(&many).iter().all(|colour| *colour < 8));
}

#[test]
fn timeline_has_terms_gaps_and_forced_ends() {
    let terms = [term("b", 25, None), term("a", 100, Some(50))];
    let svg = timeline(&terms, &colours(&terms)).into_string();
    for part in
        ["x=\"0.00%\" y=\"6\" width=\"50.00%\"", "x=\"75.00%\" y=\"6\" width=\"25.00%\"", "a: died or could not write"]
    {
        assert!(svg.contains(part), "{part}: {svg}");
    }
}
