//! The frame of all pages, and small parts that several pages use, such as times and icons.
//!
//! Text from records is untrusted. It is always inserted as text, which `maud` escapes.

use std::time::Duration;

use jiff::Timestamp;
use maud::{DOCTYPE, Html, html};

use crate::http::request::is_web_url;
use crate::output::{format_live_duration, millis, store_time};
use crate::view::problem::Problem;
use crate::view::{ElectionSnapshot, Freshness, Mark, RemainingLease, Subject, View};

/// What the script needs to keep a page up to date, and to tell whether it is.
pub(super) struct Updates {
    /// The URL of the stream of events.
    events: String,
    freshness: Freshness,
}

/// Wraps `content`, which shows `subject`, in a complete HTML document that updates itself.
pub(super) fn live_frame(view: &View, subject: &Subject, title: &str, content: &Html) -> Html {
    let events = match subject {
        Subject::All => "events".to_owned(),
        Subject::Election(name) => format!("events?name={}", url_encode(name)),
        Subject::Group(name) => format!("events?group={}", url_encode(name)),
    };
    let updates = Updates { events, freshness: view.freshness(subject) };
    page_frame(title, Some(&updates), &view.title, content)
}

/// Wraps `content` in a complete HTML document. `source` is shown in the header, and names the table or the process that
/// the data comes from.
pub(super) fn page_frame(title: &str, updates: Option<&Updates>, source: &str, content: &Html) -> Html {
    let events = updates.map(|updates| &updates.events);
    let age = updates.and_then(|updates| updates.freshness.age());
    let current_for = updates.map(|updates| updates.freshness.current_for());
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                link rel="icon" type="image/svg+xml" href="icon.svg";
                link rel="stylesheet" href="style.css";
                script src="live.js" defer {}
            }
            body {
                header {
                    a.home href="./" { img src="icon.svg" alt="" width="20" height="20"; "Elections" }
                    span.source { (source) }
                    @if events.is_some() {
                        p #live { "Read at " (time_of_day(age.unwrap_or_default())) noscript { ". Reload to update." } }
                    }
                }
                main data-events=[events] data-age=[age.map(millis)] data-current-for=[current_for.map(millis)] { (content) }
                p #news .hidden role="status" {}
            }
        }
    }
}

/// Makes a browser without JavaScript load the page again.
pub(super) fn reload_without_script() -> Html {
    html! { noscript { meta http-equiv="refresh" content="5"; } }
}

pub(super) fn url_encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

fn iso_timestamp(age: Duration) -> String {
    let time = store_time::now().checked_sub(age).unwrap_or(Timestamp::MIN);
    time.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string()
}

/// Shows `age` as "5.0 s ago". The page's script keeps counting up.
pub(super) fn time_ago(age: Duration) -> Html {
    let time = iso_timestamp(age);
    html! {
        time datetime=(time) title=(time) data-ago=(millis(age)) data-end=" ago" { (format_live_duration(age)) " ago" }
    }
}

/// Shows how long an activity that is still in progress has lasted. The page's script keeps counting up.
pub(super) fn time_so_far(age: Duration) -> Html {
    html! { time datetime=(iso_timestamp(age)) data-ago=(millis(age)) data-end="" { (format_live_duration(age)) } }
}

/// Shows the time until an event is due. The page's script keeps counting down.
pub(super) fn time_left(left: Duration) -> Html {
    html! { span data-in=(millis(left)) { @if left.is_zero() { "now" } @else { "in " (format_live_duration(left)) } } }
}

/// Shows the UTC time of the moment that was `age` ago, with the date unless that moment was today.
pub(super) fn time_of_day(age: Duration) -> Html {
    let now = store_time::now();
    let time = store_time::now().checked_sub(age).unwrap_or(Timestamp::MIN);
    let day = |time: Timestamp| time.strftime("%F").to_string();
    let format = if day(now) == day(time) { "%H:%M:%S UTC" } else { "%F %H:%M:%S UTC" };
    html! { time datetime=(iso_timestamp(age)) { (time.strftime(format).to_string()) } }
}

/// Shows the address that a leader or a member advertises. Only `http` and `https` URLs become links, because any
/// client with write access to the record can choose this text.
pub(super) fn advertised_address(text: &str) -> Html {
    html! {
        @if is_web_url(text) {
            a href=(text) rel="noreferrer noopener" { (text.trim_start_matches("http://")) }
        } @else {
            (text)
        }
    }
}

/// Shows a message that was written for a terminal. Words in backticks, such as `` `scheduler` ``, become `<code>`.
pub(super) fn format_message(text: &str) -> Html {
    let mut parts = Vec::new();
    let mut plain_from = 0;
    for (backtick, _) in text.match_indices('`') {
        let begins_word = backtick == 0 || text[..backtick].ends_with([' ', '(']);
        if backtick >= plain_from
            && begins_word
            && let Some(code) = code_before_backtick(&text[backtick + 1..])
        {
            parts.push((&text[plain_from..backtick], code));
            plain_from = backtick + code.len() + 2;
        }
    }

    html! { @for (before, word) in parts { (before) code { (word) } } (&text[plain_from..]) }
}

/// The start of `text` up to a closing backtick, if it looks like a word or a shell command. Names in a command are in
/// single quotes, where they may have any character.
fn code_before_backtick(text: &str) -> Option<&str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\'' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '\\' => is_escaped = true,
            '`' => return Some(&text[..index]).filter(|code| !code.is_empty()),
            _ if character.is_alphanumeric() || " -_:/.=$()".contains(character) => {}
            _ => return None,
        }
    }
    None
}

/// Shows a box that describes `problem`, with the advice below the description.
pub(super) fn problem_box(problem: &Problem) -> Html {
    html! {
        p.problem {
            (format_message(&problem.what))
            @if let Some(advice) = &problem.advice { ". " span.advice { (format_message(advice)) } }
        }
    }
}

/// Shows a box that says why a state is unknown. The page's script fetches such a page more often.
pub(super) fn unknown_box(why: &str) -> Html {
    html! { p.problem #unknown data-retry { (format_message(why)) } }
}

/// Shows the age of the last heartbeat, even if the leader that sent it has died.
pub(super) fn last_heartbeat(election: &ElectionSnapshot) -> Html {
    let age = election.lease.map(RemainingLease::age).or(election.last_heartbeat);
    html! { @if let Some(age) = age { span.beat { (time_ago(age)) } } @else { "–" } }
}

/// Shows when a record without a known holder was last read, because a process may have acquired it since.
pub(super) fn last_checked(election: &ElectionSnapshot) -> Html {
    html! { @if let Some(age) = election.read_age { span.address.muted { "checked " (time_ago(age)) } } }
}

/// Identifies the election's present term for the page's script. Third-party clients have no fencing tokens.
pub(super) fn term_id(election: &ElectionSnapshot) -> String {
    let owner = election.leader.as_ref().map_or("", |leader| &leader.owner);
    format!("{} {}", election.fencing_token.unwrap_or_default(), url_encode(owner))
}

/// Shows the remaining time of a lease as a bar. The page's script shrinks the bar until the term's next heartbeat.
pub(super) fn lease_bar(election: &ElectionSnapshot, lease: RemainingLease) -> Html {
    html! {
        span.lease data-left=(millis(lease.left)) data-full=(millis(lease.full)) data-term=(term_id(election)) {
            svg aria-hidden="true" {
                rect width="100%" height="100%" {}
                rect width=(percent(lease.share())) height="100%" {}
            }
            span { (format_live_duration(lease.left)) " left" }
        }
    }
}

pub(super) fn percent(share: f64) -> String {
    format!("{:.2}%", share * 100.0)
}

/// Draws `mark` as SVG. Each mark has its own shape, so that colour-blind users can tell the marks apart.
pub(super) fn status_icon(mark: Mark) -> Html {
    let (class, shape) = match mark {
        Mark::Problem => ("bad", "M6 1 11.5 11H.5Z"),
        Mark::Unknown => ("unknown", "M6 0 12 6 6 12 0 6ZM6 3 3 6 6 9 9 6Z"),
        Mark::Warning => ("warning", "M6 1 11.5 11H.5ZM6 5 3.8 9.2H8.2Z"),
        Mark::Paused => ("paused", "M2 1h3v10H2zM7 1h3v10H7z"),
        Mark::Healthy => ("good", "M6 1a5 5 0 1 0 0 10A5 5 0 0 0 6 1"),
        Mark::Idle => ("free", "M6 1a5 5 0 1 0 0 10A5 5 0 0 0 6 1m0 2a3 3 0 1 1 0 6 3 3 0 0 1 0-6"),
    };
    html! { svg.mark.(class) viewBox="0 0 12 12" aria-hidden="true" { path d=(shape) {} } }
}
