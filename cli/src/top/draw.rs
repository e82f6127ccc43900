//! Draws the elections screen.

use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::symbols::Marker;
use ratatui::text::{Line, Span};
use ratatui::widgets::{
    Axis, Block, Borders, Cell, Chart, Dataset, GraphType, Paragraph, Row, Table, TableState, Wrap,
};

use super::elections_screen::ElectionsScreen;
use super::marks;
use crate::output::{ago, escape, format_live_duration};
use crate::requests::ElectionChange;
use crate::view::{ElectionSnapshot, RemainingLease, Term, groups, headline};

/// The height of the details pane below the table.
const DETAILS_HEIGHT: u16 = 9;
/// The details pane is hidden unless it leaves at least this many rows for the rest of the screen.
const MIN_HEIGHT_WITHOUT_DETAILS: u16 = 8;
/// In a terminal with fewer columns than this, the table shows only the name, the leader and the lease.
const MIN_WIDE_WIDTH: u16 = 70;
const LEASE_BAR_WIDTH: usize = 8;
const MIN_TOKEN_WIDTH: u16 = 6;

pub(super) fn draw(frame: &mut Frame<'_>, screen: &mut ElectionsScreen) {
    if let Some(jobs) = &screen.jobs {
        return jobs.draw(frame);
    }

    let is_tall = frame.area().height >= DETAILS_HEIGHT + MIN_HEIGHT_WITHOUT_DETAILS;
    let has_details = is_tall && !screen.elections.is_empty();
    let details_height = if has_details { DETAILS_HEIGHT } else { 0 };
    let heights =
        [Constraint::Length(2), Constraint::Min(1), Constraint::Length(details_height), Constraint::Length(1)];
    let [title_area, main_area, details_area, footer_area] = Layout::vertical(heights).areas(frame.area());

    frame.render_widget(title(screen, title_area.width), title_area);
    let table_area = super::shard_groups::draw(frame, &screen.groups, screen.elections.len(), main_area);
    draw_table(frame, screen, table_area);
    if has_details {
        draw_details(frame, screen, details_area);
    }
    frame.render_widget(footer(screen), footer_area);
}

/// The bottom line of the screen: a confirmation prompt, an error, or the list of keys.
fn footer(screen: &ElectionsScreen) -> Paragraph<'static> {
    match (&screen.unconfirmed, screen.failure) {
        (Some((name, request)), _) => {
            let what = match request.change {
                ElectionChange::HandOff | ElectionChange::Resign | ElectionChange::Transfer { .. } => "Hand off",
                ElectionChange::Pause | ElectionChange::PauseAfterTerm => "Pause",
                ElectionChange::Resume => "Resume",
            };
            let stops_runs = request.change != ElectionChange::Resume && screen.job_summary.is_some();
            let warning = if stops_runs { " Runs are stopped after the drain." } else { "" };
            Paragraph::new(format!("{warning} {what} {}? y/N", escape(name))).style(warning_style())
        }
        (None, Some(failure)) => Paragraph::new(format!(" {failure}")).style(error_style()),
        (None, None) => {
            let sort = screen.sort.title();
            Paragraph::new(format!(" ↑↓ select   s sort by {sort}   h hand off   p pause   r resume   q quit")).dim()
        }
    }
}

fn title(screen: &ElectionsScreen, width: u16) -> Paragraph<'static> {
    let has_trouble = screen.error.is_some()
        || screen.elections.iter().any(ElectionSnapshot::is_trouble)
        || screen.groups.iter().any(|(_, reading)| groups::problem(reading).is_some());
    let style = if has_trouble { error_style() } else { Style::new().bold() };
    let text = match &screen.error {
        Some(error) => format!("The table can't be read: {error}"),
        None => headline(&screen.elections, &screen.groups),
    };
    let text = Span::styled(escape(&text), style);

    let source = escape(&screen.title);
    let padding = usize::from(width).saturating_sub(text.width() + source.chars().count() + 2).max(1);
    Paragraph::new(Line::from(vec![" ".into(), text, " ".repeat(padding).into(), source.dim()]))
}

fn draw_table(frame: &mut Frame<'_>, screen: &ElectionsScreen, area: Rect) {
    let is_wide = area.width >= MIN_WIDE_WIDTH;
    let rows = screen.elections.iter().map(|election| row(election, is_wide));
    let token_width = token_width(&screen.elections);
    let token_title = format!("{:>width$}", "TOKEN", width = usize::from(token_width));
    let widths: &[Constraint] = if is_wide {
        &[
            Constraint::Fill(4),
            Constraint::Fill(3),
            Constraint::Length(token_width),
            Constraint::Length(18),
            Constraint::Length(10),
        ]
    } else {
        &[Constraint::Fill(1), Constraint::Fill(1), Constraint::Length(8)]
    };
    let titles = if is_wide {
        &["  NAME", "LEADER", &token_title, "LEASE", "HEARTBEAT"][..]
    } else {
        &["  NAME", "LEADER", "LEASE"]
    };

    let table = Table::new(rows, widths.iter().copied())
        .column_spacing(2)
        .header(Row::new(titles.iter().copied()).dim())
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    frame.render_stateful_widget(table, area, &mut TableState::new().with_selected(Some(screen.selected_row())));
}

/// The width of a column that fits every fencing token, because a truncated token would look like a smaller one.
fn token_width(elections: &[ElectionSnapshot]) -> u16 {
    let largest = elections.iter().filter_map(|election| election.fencing_token).max().unwrap_or_default();
    let digits = u16::try_from(largest.to_string().len()).unwrap_or(u16::MAX);
    digits.max(MIN_TOKEN_WIDTH)
}

fn row(election: &ElectionSnapshot, is_wide: bool) -> Row<'static> {
    let sign = marks::symbol(election.mark());
    let style = sign.style;
    let kind = if election.is_lock { " lock" } else { "" };
    let name = Line::from(vec![sign, " ".into(), escape(&election.name).into(), kind.dim()]);
    let leader = match election.leader_title() {
        Some(leader) => Span::raw(escape(&leader)),
        None => Span::styled(election.without_leader(), style),
    };
    let lease_left = election.lease.map(|lease| format_live_duration(lease.left)).unwrap_or_default();
    if !is_wide {
        return Row::new(vec![name.into(), leader.into(), Cell::from(lease_left)]);
    }

    let token = election.fencing_token.map(|token| token.to_string()).unwrap_or_default();
    let token = Line::from(token).alignment(Alignment::Right);
    let lease = if let Some(lease) = election.lease {
        Line::from(vec![lease_bar(lease), format!(" {lease_left}").into()])
    } else {
        let last_read = election.read_age.map(|age| format!("checked {} ago", format_live_duration(age)));
        Line::from(last_read.unwrap_or_default()).dim()
    };
    let heartbeat = match election.lease.map(RemainingLease::age).or(election.last_heartbeat) {
        Some(age) => format!("{} ago", format_live_duration(age)),
        None => "–".to_owned(),
    };
    Row::new(vec![name.into(), leader.into(), token.into(), lease.into(), Cell::from(heartbeat)])
}

fn lease_bar(lease: RemainingLease) -> Span<'static> {
    // Round to the nearest number of cells. Counting the cells keeps the result within the bar's width.
    let exact_cells = lease.share() * LEASE_BAR_WIDTH as f64;
    let filled = (1..=LEASE_BAR_WIDTH).filter(|cell| exact_cells + 0.5 >= *cell as f64).count();
    Span::raw(format!("{}{}", "━".repeat(filled), "╌".repeat(LEASE_BAR_WIDTH - filled)))
}

fn draw_details(frame: &mut Frame<'_>, screen: &ElectionsScreen, area: Rect) {
    let Some(election) = screen.elections.get(screen.selected_row()) else { return };
    let block = Block::new().borders(Borders::TOP).title(format!(" {} ", escape(&election.name)).bold());
    let [text_area, chart_area] =
        Layout::vertical([Constraint::Min(1), Constraint::Length(3)]).areas(block.inner(area));

    frame.render_widget(block, area);
    frame.render_widget(Paragraph::new(detail_lines(screen, election)).wrap(Wrap { trim: false }), text_area);
    draw_heartbeat_chart(frame, screen, chart_area);
}

fn detail_lines(screen: &ElectionsScreen, election: &ElectionSnapshot) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    if let Some(pause) = election.pause_text() {
        lines.push(Line::styled(format!(" {}", escape(&pause)), warning_style()));
    }
    for problem in &election.problems {
        lines.push(Line::styled(format!(" {}", escape(&problem.to_string())), error_style()));
    }

    if let Some(request) = &screen.request {
        let age = request.ended.map(|ended| format!(" (as of {})", ago(ended.elapsed()))).unwrap_or_default();
        lines.push(Line::from(escape(&format!(" {}. {}{age}", request.title(), request.result()))));
    }
    // While a request of this process is open, the record's instruction would repeat it.
    let has_open_request = screen.request.as_ref().is_some_and(|request| request.ended.is_none());
    if !has_open_request && let Some(text) = &election.operator_request {
        lines.push(Line::from(format!(" {}", escape(text))));
    }

    if let Some((summary, is_trouble)) = &screen.job_summary {
        let style = if *is_trouble { error_style() } else { Style::new() };
        lines.push(Line::styled(format!(" {}. Press Enter for the jobs.", escape(summary)), style));
    }
    if let Some(address) = election.leader.as_ref().and_then(|leader| leader.advertised.as_deref()) {
        lines.push(Line::from(format!(" {}", escape(address))));
    }
    lines.extend(screen.terms.iter().map(|term| term_line(term, election.is_lock)));
    lines
}

/// Charts how much of the lease was left at each recent heartbeat, with one column for each heartbeat.
fn draw_heartbeat_chart(frame: &mut Frame<'_>, screen: &ElectionsScreen, area: Rect) {
    let [label_area, plot_area] = Layout::horizontal([Constraint::Length(26), Constraint::Min(1)]).areas(area);
    let first_shown = screen.renewals.len().saturating_sub(usize::from(plot_area.width));
    let shown = &screen.renewals[first_shown..];

    let losses = shown.iter().filter(|renewal| renewal.is_lost).count();
    let summary = match shown.iter().map(|renewal| renewal.margin).reduce(f64::min) {
        Some(_) if losses > 0 => Line::styled(format!(" {losses} lost"), error_style()),
        Some(lowest) => Line::from(format!(" lowest {:.0} %", lowest * 100.0)).dim(),
        None => Line::from(" none seen yet").dim(),
    };
    let label = vec![Line::from(" Lease left at heartbeats"), summary];
    frame.render_widget(Paragraph::new(label), label_area);

    // Align the points so that the latest heartbeat is at the right edge.
    let width = f64::from(plot_area.width);
    let start = width - shown.len() as f64;
    let points: Vec<_> = shown.iter().zip(0_u16..).map(|(renewal, x)| (start + f64::from(x), renewal.margin)).collect();
    let dataset = Dataset::default().marker(Marker::HalfBlock).graph_type(GraphType::Line).data(&points);
    let chart = Chart::new(vec![dataset.fg(Color::Green)])
        .x_axis(Axis::default().bounds([0.0, width]))
        .y_axis(Axis::default().bounds([0.0, 1.0]));
    frame.render_widget(chart, plot_area);
}

fn term_line(term: &Term, is_lock: bool) -> Line<'static> {
    let (leads, led) = if is_lock { ("has held it", "held it") } else { ("has led", "led") };
    let token = term.fencing_token.map(|token| format!(", token {token}")).unwrap_or_default();
    let time = term.length().replace("unknown", "an unknown time");
    let owner = escape(&term.title());

    match (term.ended_ago, term.end()) {
        (None, _) if term.is_alive => Line::from(format!(" {owner} {leads} for {time}{token}")),
        (None, _) => Line::from(format!(" {owner} {led} for {time}{token}; since then unknown")),
        (Some(ended_ago), end) => {
            let end = end.map(|end| format!(": {}", end.text(is_lock))).unwrap_or_default();
            let is_known = term.is_end_known && !term.is_time_doubtful;
            let word = if term.ends_at_last_heartbeat() { "seen" } else { "until" };
            let until = if is_known { format!(", {word} {}", ago(ended_ago)) } else { String::new() };
            Line::from(format!(" {owner} {led} for {time}{until}{token}{end}")).dim()
        }
    }
}

fn warning_style() -> Style {
    Style::new().fg(Color::Yellow).bold()
}

fn error_style() -> Style {
    Style::new().fg(Color::Red).bold()
}
