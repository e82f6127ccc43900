//! How it looks. Each state has a sign of its own, so that colours are not needed.

use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::symbols::Marker;
use ratatui::text::{Line, Span};
use ratatui::widgets::{
    Axis, Block, Borders, Cell, Chart, Dataset, GraphType, Paragraph, Row, Table, TableState, Wrap,
};

use super::elections_screen::ElectionsScreen;
use crate::output::{ago, escape, format_live_duration};
use crate::view::{ElectionChange, ElectionSnapshot, ElectionState, RemainingLease, Term, groups, headline};

/// The height of the lower part. Low terminals have the table alone.
const DETAILS: u16 = 9;
const MIN_TABLE: u16 = 8;
/// Narrower terminals have fewer columns.
const WIDE: u16 = 70;
const BAR: usize = 8;

pub(super) fn draw(frame: &mut Frame<'_>, screen: &mut ElectionsScreen) {
    if let Some(jobs) = &screen.jobs {
        return jobs.draw(frame);
    }
    let has_details = frame.area().height >= DETAILS + MIN_TABLE && !screen.elections.is_empty();
    let details = if has_details { DETAILS } else { 0 };
    let [top, table, bottom, keys] = Layout::vertical([
        Constraint::Length(2),
        Constraint::Min(1),
        Constraint::Length(details),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(title(screen, top.width), top);
    let table = super::shard_groups::draw(frame, &screen.groups, screen.elections.len(), table);
    draw_table(frame, screen, table);
    if has_details {
        draw_details(frame, screen, bottom);
    }
    frame.render_widget(footer(screen), keys);
}

/// What keys do now.
fn footer(screen: &ElectionsScreen) -> Paragraph<'static> {
    let text = match (&screen.question, screen.failure) {
        (Some((name, order)), _) => {
            let what = match order.change {
                ElectionChange::HandOff | ElectionChange::Resign | ElectionChange::Transfer { .. } => "Hand off",
                ElectionChange::Pause | ElectionChange::PauseAfterTerm => "Pause",
                ElectionChange::Resume => "Resume",
            };
            return Paragraph::new(format!(" {what} {}? y/N", escape(name))).style(late());
        }
        (None, Some(failure)) => return Paragraph::new(format!(" {failure}")).style(bad()),
        (None, None) => {
            format!(" ↑↓ select   s sort by {}   h hand off   p pause   r resume   q quit", screen.sort.title())
        }
    };
    Paragraph::new(text).dim()
}

fn title(screen: &ElectionsScreen, width: u16) -> Paragraph<'static> {
    let has_trouble = screen.elections.iter().any(ElectionSnapshot::is_trouble);
    let has_trouble = has_trouble || screen.groups.iter().any(|(_, reading)| groups::problem(reading).is_some());
    let headline = headline(&screen.elections, &screen.groups);
    let text =
        escape(&screen.error.as_ref().map_or(headline, |error| format!("New elections may be missing: {error}")));
    let text = Span::styled(text, if has_trouble || screen.error.is_some() { bad() } else { Style::new().bold() });
    let source = escape(&screen.title);
    let space = usize::from(width).saturating_sub(text.width() + source.chars().count() + 2).max(1);
    Paragraph::new(Line::from(vec![" ".into(), text, " ".repeat(space).into(), source.dim()]))
}

fn draw_table(frame: &mut Frame<'_>, screen: &ElectionsScreen, area: Rect) {
    let is_wide = area.width >= WIDE;
    let rows = screen.elections.iter().map(|election| row(election, is_wide));
    let widths: &[Constraint] = if is_wide {
        &[
            Constraint::Fill(4),
            Constraint::Fill(3),
            Constraint::Length(6),
            Constraint::Length(18),
            Constraint::Length(10),
        ]
    } else {
        &[Constraint::Fill(1), Constraint::Fill(1), Constraint::Length(8)]
    };
    let titles = if is_wide {
        &["  NAME", "LEADER", " TOKEN", "LEASE", "HEARTBEAT"][..]
    } else {
        &["  NAME", "LEADER", "LEASE"]
    };
    let table = Table::new(rows, widths.iter().copied())
        .column_spacing(2)
        .header(Row::new(titles.iter().copied()).dim())
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    frame.render_stateful_widget(table, area, &mut TableState::new().with_selected(Some(screen.index())));
}

fn row(election: &ElectionSnapshot, is_wide: bool) -> Row<'static> {
    let (sign, style) = match election.state {
        _ if election.job_trouble.is_some() => ("▲", bad()),
        ElectionState::Paused => ("‖", late()),
        ElectionState::Led if election.pause.is_some() => ("‖", late()),
        ElectionState::Led => ("●", Style::new().fg(Color::Green)),
        ElectionState::Free | ElectionState::Starting => ("○", Style::new().dim()),
        ElectionState::AtRisk
        | ElectionState::NoLeader
        | ElectionState::Failing
        | ElectionState::Unknown
        | ElectionState::Damaged => ("▲", bad()),
    };
    let kind = if election.is_lock { " lock" } else { "" };
    let name = Line::from(vec![Span::styled(sign, style), " ".into(), escape(&election.name).into(), kind.dim()]);
    let leader = match election.leader_title() {
        Some(leader) => Span::raw(escape(&leader)),
        None => Span::styled(election.without_leader(), style),
    };
    let left = election.lease.map_or_else(String::new, |lease| format_live_duration(lease.left));
    let cells = if is_wide {
        let token = election.fencing_token.map_or_else(String::new, |token| token.to_string());
        let read =
            election.read_age.map(|age| format!("checked {} ago", format_live_duration(age))).unwrap_or_default();
        let lease = election
            .lease
            .map_or_else(|| Line::from(read).dim(), |lease| Line::from(vec![bar(lease), format!(" {left}").into()]));
        let beat = election.lease.map(RemainingLease::age).or(election.last_heartbeat);
        let beat = beat.map_or_else(|| "–".to_owned(), |age| format!("{} ago", format_live_duration(age)));
        vec![
            name.into(),
            leader.into(),
            Line::from(token).alignment(Alignment::Right).into(),
            lease.into(),
            Cell::from(beat),
        ]
    } else {
        vec![name.into(), leader.into(), Cell::from(left)]
    };
    Row::new(cells)
}

fn bar(lease: RemainingLease) -> Span<'static> {
    // From 0 to `BAR`.
    let full = (1..=BAR).filter(|part| lease.share() * BAR as f64 + 0.5 >= *part as f64).count();
    Span::raw(format!("{}{}", "━".repeat(full), "╌".repeat(BAR - full)))
}

fn draw_details(frame: &mut Frame<'_>, screen: &ElectionsScreen, area: Rect) {
    let Some(election) = screen.elections.get(screen.index()) else { return };
    let block = Block::new().borders(Borders::TOP).title(format!(" {} ", escape(&election.name)).bold());
    let [facts, beats] = Layout::vertical([Constraint::Min(1), Constraint::Length(3)]).areas(block.inner(area));
    frame.render_widget(block, area);
    let address = election.leader.as_ref().and_then(|leader| leader.advertised.as_deref().map(escape));
    let problems =
        election.problems.iter().map(|problem| Line::styled(format!(" {}", escape(&problem.to_string())), bad()));
    let pause = election.pause_text().map(|text| Line::styled(format!(" {}", escape(&text)), late()));
    let request = screen.request.as_ref().map(|request| format!(" {}. {}", request.title(), request.result()));
    let asked = request.or_else(|| election.operator_request.as_ref().map(|text| format!(" {text}")));
    let asked = asked.map(|text| Line::from(escape(&text)));
    let address = address.map(|text| Line::from(format!(" {text}")));
    let jobs = screen.job_summary.as_ref().map(|(text, is_trouble)| {
        Line::styled(
            format!(" {}. Press Enter for the jobs.", escape(text)),
            if *is_trouble { bad() } else { Style::new() },
        )
    });
    let lines = pause
        .into_iter()
        .chain(problems)
        .chain(asked)
        .chain(jobs)
        .chain(address)
        .chain(screen.terms.iter().map(|it| term(it, election.is_lock)));
    frame.render_widget(Paragraph::new(lines.collect::<Vec<_>>()).wrap(Wrap { trim: false }), facts);

    let [text, line] = Layout::horizontal([Constraint::Length(26), Constraint::Min(1)]).areas(beats);
    let shown = &screen.renewals[screen.renewals.len().saturating_sub(usize::from(line.width))..];
    let lowest = shown.iter().map(|renewal| renewal.margin).reduce(f64::min);
    let lowest = lowest.map_or_else(|| "none seen yet".to_owned(), |lowest| format!("lowest {:.0} %", lowest * 100.0));
    let text_lines = vec![Line::from(" Lease left at heartbeats"), Line::from(format!(" {lowest}")).dim()];
    frame.render_widget(Paragraph::new(text_lines), text);
    // The latest one is on the right.
    let start = f64::from(line.width) - shown.len() as f64;
    let points: Vec<_> = shown.iter().zip(0_u16..).map(|(beat, x)| (start + f64::from(x), beat.margin)).collect();
    let line_of_beats = Dataset::default().marker(Marker::HalfBlock).graph_type(GraphType::Line).data(&points);
    let chart = Chart::new(vec![line_of_beats.fg(Color::Green)])
        .x_axis(Axis::default().bounds([0.0, f64::from(line.width)]))
        .y_axis(Axis::default().bounds([0.0, 1.0]));
    frame.render_widget(chart, line);
}

fn term(term: &Term, is_lock: bool) -> Line<'static> {
    let (leads, led) = if is_lock { ("has held it", "held it") } else { ("has led", "led") };
    let token = term.fencing_token.map(|token| format!(", token {token}")).unwrap_or_default();
    let time = term.length().replace("unknown", "an unknown time");
    let owner = escape(&term.title());
    match (term.ended_ago, term.end()) {
        (None, _) if term.is_alive => Line::from(format!(" {owner} {leads} for {time}{token}")),
        (None, _) => Line::from(format!(" {owner} {led} for {time}{token}; since then unknown")),
        (Some(ended), end) => {
            let end = end.map(|end| format!(": {}", end.text(is_lock))).unwrap_or_default();
            let is_known = term.is_end_known && !term.is_time_doubtful;
            let until = if is_known { format!(", until {}", ago(ended)) } else { String::new() };
            Line::from(format!(" {owner} {led} for {time}{until}{token}{end}")).dim()
        }
    }
}

fn late() -> Style {
    Style::new().fg(Color::Yellow).bold()
}

fn bad() -> Style {
    Style::new().fg(Color::Red).bold()
}
