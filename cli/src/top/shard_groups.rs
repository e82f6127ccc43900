//! Draws the list of shard groups, with the number of shards that each member owns.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};

use super::marks;
use crate::output::escape;
use crate::view::groups::{Group, GroupReadResult, mark, problem};

const BAR_WIDTH: usize = 20;
const INDENT: &str = "    ";
/// A long problem is cut after this many lines, so that it leaves room for the other groups.
const MAX_PROBLEM_LINES: usize = 3;

/// Draws the groups at the bottom of `area`, or at its top if a group has a problem. Returns the rest of the area, for
/// the table of elections.
pub(super) fn draw(
    frame: &mut Frame<'_>,
    groups: &[(String, GroupReadResult)],
    election_count: usize,
    area: Rect,
) -> Rect {
    if groups.is_empty() {
        return area;
    }

    // Reserve a row for each election and for the table's header, but at most half of the area.
    let width = usize::from(area.width);
    let height = usize::from(area.height);
    let available = if election_count == 0 { height } else { height - (election_count + 1).min(height / 2) };
    let mut lines = group_lines(groups, true, width);
    if lines.len() > available {
        lines = group_lines(groups, false, width);
    }

    let used = if election_count == 0 { available } else { lines.len().min(available) };
    let used = Constraint::Length(used.try_into().unwrap_or(area.height));
    let has_problem = groups.iter().any(|(_, reading)| problem(reading).is_some());
    let [groups_area, rest] = if has_problem {
        Layout::vertical([used, Constraint::Fill(1)]).areas(area)
    } else {
        let [rest, groups_area] = Layout::vertical([Constraint::Fill(1), used]).areas(area);
        [groups_area, rest]
    };
    frame.render_widget(Text::from(lines), groups_area);
    rest
}

/// Lists the groups, with problems first. With `has_bars`, each member gets a line with a bar. Otherwise the members'
/// shard counts are appended to the group's own line.
fn group_lines(groups: &[(String, GroupReadResult)], has_bars: bool, width: usize) -> Vec<Line<'static>> {
    let mut groups: Vec<_> = groups.iter().collect();
    groups.sort_by_key(|(_, reading)| problem(reading).is_none());

    let mut lines = vec![Line::from("  SHARDS").dim()];
    for (name, reading) in groups {
        let sign = marks::symbol(mark(reading));
        let summary = reading.as_deref().map(Group::summary).unwrap_or_default();
        let mut title = Line::from(vec![sign, format!(" {}  {summary} ", escape(name)).into()]);
        if !has_bars && let Ok(group) = reading {
            title.extend(group.members.iter().map(|member| format!(" {}", member.shards).dim()));
        }
        lines.push(title);

        if let Some(text) = problem_with_advice(reading) {
            for part in wrap(&escape(&text), width.saturating_sub(INDENT.len())).into_iter().take(MAX_PROBLEM_LINES) {
                lines.push(Line::from(format!("{INDENT}{part}")).red());
            }
        }
        if has_bars && let Ok(group) = reading {
            lines.extend(member_bars(group));
        }
    }
    lines
}

/// The group's first problem, including the advice. Unlike the web UI, `top` has no detail page that could show advice.
fn problem_with_advice(reading: &GroupReadResult) -> Option<String> {
    match reading {
        Ok(group) => group.problems.first().map(ToString::to_string),
        Err(error) => Some(error.clone()),
    }
}

/// Breaks `text` at spaces into lines of at most `width` characters. A longer word gets a line of its own.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

fn member_bars(group: &Group) -> impl Iterator<Item = Line<'static>> {
    group.members.iter().map(|member| {
        let bar = "━".repeat((member.shards * BAR_WIDTH).div_ceil(group.shards.len().max(1)));
        let title = escape(&member.title());
        Line::from(format!("{INDENT}{bar:╌<BAR_WIDTH$} {:>5}  {:<7}  {title}", member.shards, member.state))
    })
}
