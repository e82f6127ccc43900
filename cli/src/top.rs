//! The screen of `top`: all elections of a table, in a terminal, and what operators can do with them.

mod draw;
mod elections_screen;
mod jobs_screen;
mod navigation_keys;
mod shard_groups;
#[cfg(test)]
mod tests;

use std::time::Duration;

use ratatui::crossterm::event::{self, Event};
use tokio::sync::mpsc;

use crate::view::TableView;
use elections_screen::ElectionsScreen;

/// How often ages and leases are drawn again.
const PERIOD: Duration = Duration::from_millis(250);

/// Gives the terminal back, however this program ends. After a panic, the hook of `ratatui` does so first, so that the
/// message can be read.
struct RestoreTerminalOnDrop;

impl Drop for RestoreTerminalOnDrop {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Shows the table until a key or a signal ends it.
pub(crate) async fn show(table: TableView<'_>) -> anyhow::Result<u8> {
    let mut screen = ElectionsScreen::new(table.view());
    let mut changes = table.view().changes();
    let _restore = RestoreTerminalOnDrop;
    let mut terminal = ratatui::try_init()?;
    let mut typed = typed();
    let (mut stop, mut follow) = (Box::pin(dynamo_elector::termination()), Box::pin(table.follow()));
    loop {
        screen.update();
        terminal.draw(|frame| draw::draw(frame, &mut screen))?;
        tokio::select! { biased;
            stopped = &mut stop => return Ok(stopped.map(|()| 0)?),
            event = typed.recv() => match event {
                Some(Ok(Event::Key(key))) if screen.press(key) => return Ok(0),
                // A new size is drawn, too.
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error.into()),
                None => return Ok(0),
            },
            _ = changes.changed() => {}
            // An interval would always be due if drawing is slow, and the requests of operators would starve.
            () = tokio::time::sleep(PERIOD) => {}
            () = &mut follow => return Ok(0),
        }
    }
}

/// What people type. A thread of its own waits for it, and ends with this program.
fn typed() -> mpsc::UnboundedReceiver<std::io::Result<Event>> {
    let (sender, typed) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        loop {
            let event = event::read();
            let has_failed = event.is_err();
            if sender.send(event).is_err() || has_failed {
                return;
            }
        }
    });
    typed
}
