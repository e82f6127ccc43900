//! The terminal UI of `top`. It shows all elections of a table, and lets operators pause, resume and hand them off.

mod draw;
mod elections_screen;
mod jobs_screen;
mod marks;
mod navigation_keys;
mod shard_groups;
#[cfg(test)]
mod tests;

use std::task::Poll;
use std::time::Duration;

use ratatui::crossterm::event::{self, Event};
use tokio::sync::mpsc;

use crate::view::TableView;
use elections_screen::ElectionsScreen;

/// How often the screen is redrawn without an event, so that ages and lease bars keep moving.
const REDRAW_PERIOD: Duration = Duration::from_millis(250);

/// Takes the terminal out of raw mode and the alternate screen when dropped. After a panic, `ratatui`'s panic hook does
/// this earlier, so that the panic message stays readable.
struct RestoreTerminalOnDrop;

impl Drop for RestoreTerminalOnDrop {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Runs the terminal UI until the user quits or a termination signal arrives.
pub(crate) async fn show(table: TableView<'_>) -> anyhow::Result<u8> {
    // The first poll installs the signal handlers. Without them, a signal would leave the terminal in raw mode.
    let mut stop = Box::pin(dynamo_elector::termination());
    if let Poll::Ready(stopped) = futures::poll!(&mut stop) {
        return Ok(stopped.map(|()| 0)?);
    }

    let mut screen = ElectionsScreen::new(table.view());
    let mut changes = table.view().changes();
    let _restore = RestoreTerminalOnDrop;
    let mut terminal = ratatui::try_init()?;
    let mut events = read_terminal_events();
    let mut follow = Box::pin(table.follow());

    loop {
        screen.update();
        terminal.draw(|frame| draw::draw(frame, &mut screen))?;
        tokio::select! { biased;
            stopped = &mut stop => return Ok(stopped.map(|()| 0)?),
            event = events.recv() => match event {
                Some(Ok(Event::Key(key))) if screen.press(key) => return Ok(0),
                // Any other event, such as a resize, only causes a redraw.
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error.into()),
                None => return Ok(0),
            },
            _ = changes.changed() => {}
            // A sleep always yields to the runtime. An interval would always be due if drawing is slow, and would then
            // starve the tasks that send the operator's requests.
            () = tokio::time::sleep(REDRAW_PERIOD) => {}
            () = &mut follow => return Ok(0),
        }
    }
}

/// Reads key presses and other terminal events on a separate thread, because the read blocks. The thread is not joined.
fn read_terminal_events() -> mpsc::UnboundedReceiver<std::io::Result<Event>> {
    let (sender, events) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        loop {
            let event = event::read();
            let has_failed = event.is_err();
            if sender.send(event).is_err() || has_failed {
                return;
            }
        }
    });
    events
}
