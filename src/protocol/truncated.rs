//! Limits the length of a record's texts in debug output, because another client may have written 400 KB.

use std::fmt;

const MAX_CHARS: usize = 200;

/// A text whose `Debug` output shows only its first [`MAX_CHARS`] characters.
pub(crate) struct Truncated<'a>(pub(crate) &'a str);

impl fmt::Debug for Truncated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.char_indices().nth(MAX_CHARS) {
            Some((end, _)) => write!(f, "{:?}… ({} bytes)", &self.0[..end], self.0.len()),
            None => write!(f, "{:?}", self.0),
        }
    }
}
