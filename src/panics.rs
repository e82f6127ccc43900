//! Catches panics of user code, which runs in requests, callbacks, wakers and recorders.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs code that may call user code. If it panics, the error is the panic's message.
pub(crate) fn catch_panic_message<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(panic_message)
}

/// Like [`catch_panic_message`], but only returns whether `run` completed without a panic.
pub(crate) fn catch_panic(run: impl FnOnce()) -> bool {
    catch_panic_message(run).is_ok()
}

/// Returns the message of a panic, and drops its payload.
pub(crate) fn panic_message(panic: Box<dyn Any + Send>) -> String {
    let text = panic_text(&*panic).to_owned();

    // The payload's destructor is user code too, and may cause a second panic.
    let dropped = catch_unwind(AssertUnwindSafe(|| drop(panic)));
    if let Err(second_panic) = dropped {
        // The second payload is leaked, because dropping it could panic again, and so on without end.
        std::mem::forget(second_panic);
    }
    text
}

/// The message in the payload of a panic.
pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    if let Some(text) = panic.downcast_ref::<&str>() {
        text
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text
    } else {
        "no message"
    }
}

/// The message of a panic in user code, as part of an error message.
pub(crate) fn describe_panic(panic: Box<dyn Any + Send>) -> String {
    format!("it panicked: {}", panic_message(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Panics when it is dropped, with a `Bomb` of the next lower number, down to 0.
    struct Bomb(u32);

    impl Drop for Bomb {
        fn drop(&mut self) {
            if self.0 > 0 {
                std::panic::panic_any(Bomb(self.0 - 1));
            }
        }
    }

    #[test]
    fn panic_payload_that_panics_on_drop_is_contained() {
        for depth in 0..3 {
            assert_eq!(catch_panic_message(|| std::panic::panic_any(Bomb(depth))), Err("no message".to_owned()));
        }
        assert_eq!(catch_panic_message(|| panic!("no thread {}", 7)), Err::<(), _>("no thread 7".to_owned()));
        assert!(catch_panic(|| {}));
        assert!(!catch_panic(|| panic!("static")));
    }
}
