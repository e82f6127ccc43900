//! The keys that move the selection through the rows of a table.

use ratatui::crossterm::event::KeyCode;

const ROWS_PER_PAGE: usize = 10;

/// The row to select after `key`, or `None` if `key` is no navigation key. The caller must clamp it to the last row.
pub(super) fn row_after_key(index: usize, key: KeyCode) -> Option<usize> {
    Some(match key {
        KeyCode::Up | KeyCode::Char('k') => index.saturating_sub(1),
        KeyCode::Down | KeyCode::Char('j') => index + 1,
        KeyCode::PageUp => index.saturating_sub(ROWS_PER_PAGE),
        KeyCode::PageDown => index + ROWS_PER_PAGE,
        KeyCode::Home | KeyCode::Char('g') => 0,
        KeyCode::End | KeyCode::Char('G') => usize::MAX,
        _ => return None,
    })
}
