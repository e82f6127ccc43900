//! The symbols beside names. Each mark has its own symbol, so that the screen is readable without colours.

use ratatui::style::Stylize;
use ratatui::text::Span;

use crate::view::Mark;

pub(super) fn symbol(mark: Mark) -> Span<'static> {
    match mark {
        Mark::Problem => "▲".red().bold(),
        Mark::Unknown => "?".red().bold(),
        Mark::Warning => "△".yellow().bold(),
        Mark::Paused => "‖".yellow().bold(),
        Mark::Healthy => "●".green(),
        Mark::Idle => "○".dim(),
    }
}
