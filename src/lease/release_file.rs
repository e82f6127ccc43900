//! The file that has the release for the case that this process dies (R7). A process that survives it sends that release.
//!
//! The file has two slots, which are written in turn. So a death in the middle of a write leaves the release before it.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::protocol::{AcceptedVersions, Version, Write};
use crate::store::{Key, RecordFields, TokenChange};

/// Longer than any key and the versions of this crate. A release that does not fit is not stored.
const SLOT: usize = 16 * 1_024;
/// Of both slots.
pub(super) const SIZE: u64 = 2 * SLOT as u64;
/// The first line of a slot.
const FORMAT: (&str, &str) = ("release", "1");
/// In place of a token that the release removes.
const FORGOTTEN: &str = "forget";

/// Written by one elector.
#[derive(Debug)]
pub(crate) struct ReleaseFile {
    file: File,
    /// How many releases were stored. The slot with the larger number counts.
    generation: AtomicU64,
}

/// The release of a process that has died.
#[derive(Debug)]
pub(crate) struct StoredRelease {
    pub(crate) key: Key,
    pub(crate) write: Write,
    pub(crate) fields: RecordFields,
}

impl ReleaseFile {
    pub(crate) fn new(file: File) -> Self {
        Self { file, generation: AtomicU64::new(0) }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Removes what an earlier process has left, and shows whether the file can be written.
    pub(crate) fn prepare(&self) -> Result<(), Error> {
        self.file.set_len(0).and_then(|()| self.put(None)).map_err(|error| {
            let message = "the release file can't be written: open it for reading and writing";
            Error::new(ErrorKind::InvalidInput, message).with_source(error)
        })
    }

    /// Replaces the release. It must name the write that leaves next.
    ///
    /// A failure leaves an earlier release, which changes nothing if it names too few versions.
    pub(super) fn store(&self, key: &Key, write: &Write, fields: &RecordFields) {
        _ = self.put(Some((key, write, fields)));
    }

    /// Nothing is left to release.
    pub(super) fn clear(&self) {
        _ = self.put(None);
    }

    fn put(&self, release: Option<(&Key, &Write, &RecordFields)>) -> io::Result<()> {
        let generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;
        // A version of a third-party client may have any characters.
        let is_plain = |write: &Write| write.accepted_versions.iter().all(|version| !version.as_str().contains('\n'));
        let text = text(generation, release.filter(|(_, write, _)| is_plain(write)));
        let text = if text.len() > SLOT { self::text(generation, None) } else { text };
        write_at(&self.file, text.as_bytes(), offset(generation))
    }

    /// The release that was stored last. `None`: there is nothing to release.
    pub(crate) fn read(file: &File) -> Result<Option<StoredRelease>, Error> {
        let unusable = |message: &str| {
            let message = format!("{message}, so nothing was sent: pass the file of `ElectorBuilder::release_file`");
            Error::new(ErrorKind::InvalidInput, message)
        };
        let slot = |generation| {
            let mut slot = vec![0; SLOT];
            let length = read_at(file, &mut slot, offset(generation))?;
            slot.truncate(length);
            Ok(parse(&slot))
        };
        let slots: io::Result<Vec<_>> = [0, 1].into_iter().map(slot).collect();
        let slots = slots.map_err(|error| unusable("the release file can't be read").with_source(error))?;
        let latest = slots.into_iter().flatten().max_by_key(|(generation, _)| *generation);
        latest.map(|(_, release)| release).ok_or_else(|| unusable("the release file is damaged"))
    }
}

fn offset(generation: u64) -> u64 {
    (generation % 2) * SLOT as u64
}

fn text(generation: u64, release: Option<(&Key, &Write, &RecordFields)>) -> String {
    let mut text = String::with_capacity(512);
    let mut line = |name: &str, value: &str| text.extend([name, " ", value, "\n"]);
    line(FORMAT.0, FORMAT.1);
    line("generation", &generation.to_string());
    if let Some((key, write, fields)) = release {
        line("key", key.partition());
        key.sort_value().into_iter().for_each(|value| line("sort", value));
        match (fields.sealed, fields.token_change) {
            (Some(token), _) => line("token", &token.to_string()),
            (None, TokenChange::Forget) => line("token", FORGOTTEN),
            (None, TokenChange::Keep | TokenChange::Set) => {}
        }
        write.accepted_versions.iter().for_each(|version| line("version", version.as_str()));
    }
    let sum = checksum(text.as_bytes());
    text.extend(["end ", &sum, "\n"]);
    text
}

/// `None` if the slot is damaged, or has another format.
fn parse(slot: &[u8]) -> Option<(u64, Option<StoredRelease>)> {
    // What follows is the rest of a longer text.
    let end = slot.windows(5).position(|bytes| bytes == b"\nend ")? + 1;
    let (text, rest) = slot.split_at(end);
    if rest.strip_prefix(b"end ")?.get(..SUM)? != checksum(text).as_bytes() {
        return None;
    }
    let mut lines = std::str::from_utf8(text).ok()?.split_terminator('\n').map(|line| line.split_once(' '));
    let ("generation", generation) = lines.next().filter(|first| *first == Some(FORMAT)).and(lines.next())?? else {
        return None;
    };
    let (mut key, mut token, mut sealed, mut names) = (None, TokenChange::Set, None, AcceptedVersions::new());
    for line in lines {
        match line? {
            ("key", value) => key = Some(Key::new(value)),
            ("sort", value) => key = Some(key?.sort(value)),
            ("token", FORGOTTEN) => token = TokenChange::Forget,
            ("token", value) => sealed = Some(value.parse().ok()?),
            ("version", value) => names.push(Version::new(value)),
            _ => return None,
        }
    }
    let release = key.zip(names.last().cloned()).map(|(key, version)| StoredRelease {
        key,
        // The record keeps its lease.
        write: Write::release(version, names, Duration::ZERO),
        fields: RecordFields { token_change: token, sealed, is_crash: true, ..RecordFields::default() },
    });
    Some((generation.parse().ok()?, release))
}

/// The length of a checksum.
const SUM: usize = 16;

/// FNV-1a, which notices a text that was written in part.
fn checksum(text: &[u8]) -> String {
    let mix = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", text.iter().fold(0xcbf2_9ce4_8422_2325, mix))
}

#[cfg(unix)]
pub(super) fn write_at(file: &File, text: &[u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, text, offset)
}

#[cfg(not(unix))]
pub(super) fn write_at(mut file: &File, text: &[u8], offset: u64) -> io::Result<()> {
    io::Seek::seek(&mut file, io::SeekFrom::Start(offset))?;
    io::Write::write_all(&mut file, text)
}

/// Reads until the buffer is full or the file ends.
#[cfg(unix)]
pub(super) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut length = 0;
    while length < buffer.len() {
        match std::os::unix::fs::FileExt::read_at(file, &mut buffer[length..], offset + length as u64) {
            Ok(0) => break,
            Ok(more) => length += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(length)
}

#[cfg(not(unix))]
pub(super) fn read_at(mut file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    io::Seek::seek(&mut file, io::SeekFrom::Start(offset))?;
    let mut found = Vec::new();
    let length = io::Read::read_to_end(&mut io::Read::take(file, buffer.len() as u64), &mut found)?;
    buffer[..length].copy_from_slice(&found);
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(version: &str) -> Write {
        let names = ["base", "beat", version].map(Version::new).into_iter().collect();
        Write::release(Version::new(version), names, Duration::ZERO)
    }

    #[test]
    fn stored_release_is_read_unchanged() {
        for (key, token, sealed) in [
            (Key::new("nightly billing"), TokenChange::Set, None),
            (Key::new("e").sort("end 1"), TokenChange::Forget, None),
            (Key::new("key"), TokenChange::Set, Some(7)),
        ] {
            let file = ReleaseFile::new(tempfile::tempfile().unwrap());
            file.prepare().unwrap();
            assert!(ReleaseFile::read(&file.file).unwrap().is_none());
            file.store(&key, &release("v"), &RecordFields { token_change: token, sealed, ..RecordFields::plain() });
            let found = ReleaseFile::read(&file.file).unwrap().unwrap();
            assert_eq!((found.key, found.write), (key, release("v")));
            assert_eq!((found.fields.token_change, found.fields.sealed), (token, sealed));
            file.clear();
            assert!(ReleaseFile::read(&file.file).unwrap().is_none());
        }
    }

    /// The process may die at any byte of a write.
    #[test]
    fn torn_slot_leaves_the_release_before_it() {
        let (key, fields) = (Key::new("e"), RecordFields::plain());
        let later = text(3, Some((&key, &release("later"), &fields)));
        for length in 0..=later.len() {
            let file = ReleaseFile::new(tempfile::tempfile().unwrap());
            file.prepare().unwrap();
            file.store(&key, &release("earlier"), &fields);
            write_at(&file.file, &later.as_bytes()[..length], offset(3)).unwrap();
            let found = ReleaseFile::read(&file.file).unwrap().unwrap();
            // The last byte is a line break, which nobody needs.
            let expected = if length + 1 < later.len() { "earlier" } else { "later" };
            assert_eq!(found.write.version.as_str(), expected, "{length} bytes");
        }
    }

    /// The keeper does it before each heartbeat. On an idle machine and optimised, it takes 1 µs.
    #[test]
    fn release_is_stored_in_microseconds() {
        let (file, key, write, fields) =
            (ReleaseFile::new(tempfile::tempfile().unwrap()), Key::new("e"), release("v"), RecordFields::plain());
        let clock = crate::clock::Clock::System;
        let mut times: Vec<Duration> = (0..2_000)
            .map(|_| {
                let start = clock.now();
                file.store(&key, &write, &fields);
                clock.now().since(start)
            })
            .collect();
        times.sort();
        println!("{:?} at p50, {:?} at p99", times[1_000], times[1_980]);
        assert!(times[1_000] < Duration::from_micros(200), "{:?}", times[1_000]);
    }

    #[test]
    fn release_that_does_not_fit_is_not_stored() {
        for version in ["two\nlines", &"x".repeat(SLOT)] {
            let file = ReleaseFile::new(tempfile::tempfile().unwrap());
            file.store(&Key::new("e"), &release(version), &RecordFields::plain());
            assert!(ReleaseFile::read(&file.file).unwrap().is_none());
        }
    }
}
