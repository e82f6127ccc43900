//! What all pages have in common. Text of records comes here as text, and `maud` escapes it.

use std::time::Duration;

use axum::http::Uri;
use jiff::Timestamp;
use maud::{DOCTYPE, Markup, html};

use crate::output::{format_live_duration, millis, store_time};
use crate::view::problem::Problem;
use crate::view::{ElectionSnapshot, ElectionState, RemainingLease};

/// `events` is the stream that keeps the content up to date, if one does.
pub(super) fn page(title: &str, events: Option<&str>, source: &str, content: &Markup) -> Markup {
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
                        p #live { "Read at " (clock(Duration::ZERO)) noscript { ". Reload to update." } }
                    }
                }
                main data-events=[events] { (content) }
                p #news .hidden role="status" {}
            }
        }
    }
}

/// As it is in a link.
pub(super) fn encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

fn iso(age: Duration) -> String {
    let time = store_time::now().checked_sub(age).unwrap_or(Timestamp::MIN);
    time.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string()
}

/// An age, which the script counts on.
pub(super) fn time_ago(age: Duration) -> Markup {
    let time = iso(age);
    html! { time datetime=(time) title=(time) data-ago=(millis(age)) data-end=" ago" { (format_live_duration(age)) " ago" } }
}

/// How long something lasts that still goes on. The script counts on, too.
pub(super) fn time_so_far(age: Duration) -> Markup {
    html! { time datetime=(iso(age)) data-ago=(millis(age)) data-end="" { (format_live_duration(age)) } }
}

/// The time until something is due. The script counts down.
pub(super) fn time_left(left: Duration) -> Markup {
    html! { span data-in=(millis(left)) { @if left.is_zero() { "now" } @else { "in " (format_live_duration(left)) } } }
}

/// The time of the day, with the date if it was another one.
pub(super) fn clock(age: Duration) -> Markup {
    let (now, time) = (store_time::now(), store_time::now().checked_sub(age).unwrap_or(Timestamp::MIN));
    let day = |time: Timestamp| time.strftime("%F").to_string();
    let form = if day(now) == day(time) { "%H:%M:%S UTC" } else { "%F %H:%M:%S UTC" };
    html! { time datetime=(iso(age)) { (time.strftime(form).to_string()) } }
}

/// What a leader advertises. It is a link only if it is a URL of the web: any client can write it.
pub(super) fn advertised(text: &str) -> Markup {
    let uri = text.parse::<Uri>().ok();
    let is_link = uri.is_some_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty())
    });
    html! {
        @if is_link {
            a href=(text) rel="noreferrer noopener" { (text.trim_start_matches("http://")) }
        } @else {
            (text)
        }
    }
}

/// A message of this program. Words that it quotes for a terminal, such as `` `scheduler` ``, become code.
pub(super) fn message(text: &str) -> Markup {
    let is_word =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, ' ' | '-' | '_' | ':' | '/' | '.' | '=' | '$' | '(' | ')');
    let is_code = |(_, (code, _)): &(&str, (&str, &str))| !code.is_empty() && code.chars().all(is_word);
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some((before, (code, after))) =
        rest.split_once(" `").and_then(|(before, rest)| Some((before, rest.split_once('`')?))).filter(is_code)
    {
        parts.push((before, code));
        rest = after;
    }
    html! { @for (before, word) in parts { (before) " " code { (word) } } (rest) }
}

/// A box with what is wrong, and the advice below it.
pub(super) fn problem_box(problem: &Problem) -> Markup {
    html! {
        p.problem {
            (message(&problem.what))
            @if let Some(advice) = &problem.advice { ". " span.advice { (message(advice)) } }
        }
    }
}

/// The age of the last heartbeat, also of a leader that has died.
pub(super) fn last_heartbeat(election: &ElectionSnapshot) -> Markup {
    let age = election.lease.map(RemainingLease::age).or(election.last_heartbeat);
    html! { @if let Some(age) = age { span.beat { (time_ago(age)) } } @else { "–" } }
}

/// How old the knowledge is that there is no holder. A process may have acquired the record since.
pub(super) fn checked(election: &ElectionSnapshot) -> Markup {
    html! { @if let Some(age) = election.read_age { span.address.muted { "checked " (time_ago(age)) } } }
}

/// A bar that runs down until the next heartbeat. The script moves it.
pub(super) fn lease(lease: RemainingLease) -> Markup {
    html! {
        span.lease data-left=(millis(lease.left)) data-full=(millis(lease.full)) {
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

#[derive(Clone, Copy)]
pub(super) enum StatusIcon {
    Problem,
    Paused,
    Healthy,
    Idle,
}

pub(super) fn mark(election: &ElectionSnapshot) -> Markup {
    sign(match election.state {
        _ if election.is_trouble() => StatusIcon::Problem,
        _ if election.pause.is_some() || election.is_taken_out => StatusIcon::Paused,
        ElectionState::Led => StatusIcon::Healthy,
        _ => StatusIcon::Idle,
    })
}

/// A shape for each state, so that no one has to tell colours apart.
pub(super) fn sign(sign: StatusIcon) -> Markup {
    let (class, shape) = match sign {
        StatusIcon::Problem => ("bad", "M6 1 11.5 11H.5Z"),
        StatusIcon::Paused => ("paused", "M2 1h3v10H2zM7 1h3v10H7z"),
        StatusIcon::Healthy => ("good", "M6 1a5 5 0 1 0 0 10A5 5 0 0 0 6 1"),
        StatusIcon::Idle => ("free", "M6 1a5 5 0 1 0 0 10A5 5 0 0 0 6 1m0 2a3 3 0 1 1 0 6 3 3 0 0 1 0-6"),
    };
    html! { svg.mark.(class) viewBox="0 0 12 12" aria-hidden="true" { path d=(shape) {} } }
}
