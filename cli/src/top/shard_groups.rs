//! Groups of shards, and the shares of their members.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};

use crate::output::escape;
use crate::view::groups::{Group, GroupReadResult, problem};

const BAR: usize = 20;

/// Draws at the bottom of the area, or at its top if a group needs attention. Returns what is left of it for this number of
/// elections.
pub(super) fn draw(frame: &mut Frame<'_>, groups: &[(String, GroupReadResult)], elections: usize, area: Rect) -> Rect {
    if groups.is_empty() {
        return area;
    }
    let height = usize::from(area.height);
    let room = if elections == 0 { height } else { height - (elections + 1).min(height / 2) };
    let lines = Some(lines(groups, true)).filter(|all| all.len() <= room).unwrap_or_else(|| lines(groups, false));
    let used = if elections == 0 { room } else { lines.len().min(room) };
    let used = Constraint::Length(used.try_into().unwrap_or(area.height));
    let [own, rest] = if groups.iter().any(|(_, reading)| problem(reading).is_some()) {
        Layout::vertical([used, Constraint::Fill(1)]).areas(area)
    } else {
        let [rest, own] = Layout::vertical([Constraint::Fill(1), used]).areas(area);
        [own, rest]
    };
    frame.render_widget(Text::from(lines), own);
    rest
}

/// Those that need attention come first. Without `has_bars`, the shares follow the summary.
fn lines(groups: &[(String, GroupReadResult)], has_bars: bool) -> Vec<Line<'static>> {
    let mut groups: Vec<_> = groups.iter().collect();
    groups.sort_by_key(|(_, reading)| problem(reading).is_none());
    let mut lines = vec![Line::from("  SHARDS").dim()];
    for (name, reading) in groups {
        let sign = match reading {
            _ if problem(reading).is_some() => "▲".red().bold(),
            Ok(group) if group.names("paused").is_some() => "‖".yellow().bold(),
            _ => "●".green(),
        };
        let summary = reading.as_deref().map(Group::summary).unwrap_or_default();
        let mut title = Line::from(vec![sign, format!(" {}  {summary} ", escape(name)).into()]);
        let members = reading.iter().filter(|_| !has_bars).flat_map(|group| &group.members);
        title.extend(members.map(|member| format!(" {}", member.shards).dim()));
        lines.push(title);
        lines.extend(advised_problem(reading).map(|text| Line::from(format!("    {}", escape(&text))).red()));
        lines.extend(reading.iter().filter(|_| has_bars).flat_map(|group| bars(group)));
    }
    lines
}

/// `top` has no page behind a group, so the advice follows the problem.
fn advised_problem(reading: &GroupReadResult) -> Option<String> {
    match reading {
        Ok(group) => group.problems.first().map(ToString::to_string),
        Err(error) => Some(error.clone()),
    }
}

fn bars(group: &Group) -> impl Iterator<Item = Line<'static>> {
    group.members.iter().map(|member| {
        let bar = "━".repeat((member.shards * BAR).div_ceil(group.shards.len().max(1)));
        Line::from(format!("    {bar:╌<BAR$} {:>5}  {:<7}  {}", member.shards, member.state, escape(&member.title())))
    })
}
