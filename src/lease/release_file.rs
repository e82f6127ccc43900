//! The file that stores the release of a lease, so that a surviving process can send it if this one dies (R7).
//!
//! The file has two slots, which are written in turn. So a death in the middle of a write leaves the previous release.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::protocol::{AcceptedVersions, Version, Write};
use crate::store::{Key, RecordFields, TokenChange};

/// The size of a slot, which fits any key and the versions of this crate. A release that does not fit is not stored.
const SLOT: usize = 16 * 1_024;
/// The size of both slots together.
pub(super) const SLOTS_SIZE: u64 = 2 * SLOT as u64;
/// The first line of a slot.
const FORMAT: (&str, &str) = ("release", "1");
/// Stored in place of the fencing token if the release removes it from the record.
const FORGOTTEN: &str = "forget";

/// A release file. Only one elector may write it.
#[derive(Debug)]
pub(crate) struct ReleaseFile {
    file: File,
    /// How many slots were written. Each slot has its number, and readers use the slot with the larger one.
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
        self.file.set_len(0).and_then(|()| self.write_slot(None)).map_err(|error| {
            let message = "the release file can't be written: open it for reading and writing";
            Error::new(ErrorKind::InvalidInput, message).with_source(error)
        })
    }

    /// Fills both slots with zeros. Call it only while the file has no release.
    pub(super) fn reserve_slots(&self) -> io::Result<()> {
        write_at(&self.file, &vec![0; 2 * SLOT], 0)
    }

    /// Replaces the stored release by `write`, which must accept the version of the write that is about to be sent.
    ///
    /// An error is ignored. The file then keeps an earlier release, which at worst accepts too few versions and is
    /// refused.
    pub(super) fn store(&self, key: &Key, write: &Write, fields: &RecordFields) {
        _ = self.write_slot(Some((key, write, fields)));
    }

    /// Notes in the file that nothing is left to release.
    pub(super) fn clear(&self) {
        _ = self.write_slot(None);
    }

    /// Overwrites the older slot. If the release can't be stored, the slot says that there is none.
    fn write_slot(&self, release: Option<(&Key, &Write, &RecordFields)>) -> io::Result<()> {
        let generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;

        // The format has one value per line, but a version of a third-party client may contain a line break.
        let fits_lines = |write: &Write| write.accepted_versions.iter().all(|version| !version.as_str().contains('\n'));
        let mut slot = text(generation, release.filter(|(_, write, _)| fits_lines(write)));
        if slot.len() > SLOT {
            slot = text(generation, None);
        }

        write_at(&self.file, slot.as_bytes(), offset(generation))
    }

    /// The release that was stored last. `None`: there is nothing to release.
    pub(crate) fn read(file: &File) -> Result<Option<StoredRelease>, Error> {
        let unusable = |message: &str| {
            let message = format!("{message}, so nothing was sent: pass the file of `ElectorBuilder::release_file`");
            Error::new(ErrorKind::InvalidInput, message)
        };

        let mut slots = Vec::new();
        for generation in [0, 1] {
            let mut slot = vec![0; SLOT];
            let length = read_at(file, &mut slot, offset(generation))
                .map_err(|error| unusable("the release file can't be read").with_source(error))?;
            slots.extend(parse(&slot[..length]));
        }

        let latest = slots.into_iter().max_by_key(|(generation, _)| *generation);
        latest.map(|(_, release)| release).ok_or_else(|| unusable("the release file is damaged"))
    }
}

fn offset(generation: u64) -> u64 {
    (generation % 2) * SLOT as u64
}

/// The content of a slot: lines of a name and a value, of which the last has the checksum.
fn text(generation: u64, release: Option<(&Key, &Write, &RecordFields)>) -> String {
    let mut text = String::with_capacity(512);
    let mut line = |name: &str, value: &str| text.extend([name, " ", value, "\n"]);
    line(FORMAT.0, FORMAT.1);
    line("generation", &generation.to_string());

    if let Some((key, write, fields)) = release {
        line("key", key.partition());
        if let Some(value) = key.sort_value() {
            line("sort", value);
        }
        match (fields.sealed, fields.token_change) {
            (Some(fencing_token), _) => line("token", &fencing_token.to_string()),
            (None, TokenChange::Forget) => line("token", FORGOTTEN),
            (None, TokenChange::Keep | TokenChange::Set) => {}
        }
        for version in write.accepted_versions.iter() {
            line("version", version.as_str());
        }
    }

    let sum = checksum(text.as_bytes());
    text.extend(["end ", &sum, "\n"]);
    text
}

/// Returns the generation of a slot and its release, or `None` if the slot is damaged or has another format.
fn parse(slot: &[u8]) -> Option<(u64, Option<StoredRelease>)> {
    // Bytes after the checksum are left from an earlier, longer text, and are ignored.
    let end = slot.windows(5).position(|bytes| bytes == b"\nend ")? + 1;
    let (text, rest) = slot.split_at(end);
    let stored_checksum = rest.strip_prefix(b"end ")?.get(..CHECKSUM_LENGTH)?;
    if stored_checksum != checksum(text).as_bytes() {
        return None;
    }

    let mut lines = std::str::from_utf8(text).ok()?.split_terminator('\n').map(|line| line.split_once(' '));
    let format = lines.next()??;
    if format != FORMAT {
        return None;
    }
    let ("generation", generation) = lines.next()?? else { return None };

    let mut key = None;
    let mut token_change = TokenChange::Set;
    let mut sealed = None;
    let mut versions = AcceptedVersions::new();
    for line in lines {
        match line? {
            ("key", value) => key = Some(Key::new(value)),
            ("sort", value) => key = Some(key?.sort(value)),
            ("token", FORGOTTEN) => token_change = TokenChange::Forget,
            ("token", value) => sealed = Some(value.parse().ok()?),
            ("version", value) => versions.push(Version::new(value)),
            _ => return None,
        }
    }

    // The last accepted version is the one that the release itself installs.
    let release = key.zip(versions.last().cloned()).map(|(key, version)| StoredRelease {
        key,
        // The lease is not stored, because this release leaves the lease in the record as it is.
        write: Write::release(version, versions, Duration::ZERO),
        fields: RecordFields { token_change, sealed, is_crash: true, ..RecordFields::default() },
    });
    Some((generation.parse().ok()?, release))
}

const CHECKSUM_LENGTH: usize = 16;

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

    /// The keeper stores the release before each heartbeat. On an idle machine and optimised, that takes 1 µs.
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
