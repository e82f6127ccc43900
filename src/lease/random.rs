//! Where versions and jitter come from.

use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::protocol::Version;

/// A source of randomness that asks the operating system for every value. A generator in this process could be cloned
/// with the process, by a VM snapshot or a fork, and two holders would then write the same versions.
#[derive(Debug)]
pub(crate) enum Random {
    System,
    /// A fixed sequence, so that a simulated run can be repeated byte by byte.
    #[cfg(feature = "test-util")]
    Seeded(std::sync::atomic::AtomicU64),
}

impl Random {
    /// A version that has never been used: a random UUID.
    ///
    /// `None` if the operating system provides no randomness; then nothing may be written.
    pub(crate) fn version(&self) -> Option<Version> {
        let bytes = self.bytes()?;
        Some(Version::new(uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()))
    }

    /// Like [`version`](Self::version), for a write of a lease: a UUID of version 7, which has the milliseconds of
    /// `wall` and 74 random bits.
    pub(crate) fn version_at(&self, wall: Duration) -> Option<Version> {
        let [_, _, _, _, _, _, random @ ..] = self.bytes()?;
        let millis = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
        Some(Version::new(uuid::Builder::from_unix_timestamp_millis(millis, &random).into_uuid().to_string()))
    }

    /// Eight hexadecimal digits that distinguish the owners on one machine.
    pub(crate) fn suffix(&self) -> Option<String> {
        self.bytes().map(|[a, b, c, d, ..]| format!("{a:02x}{b:02x}{c:02x}{d:02x}"))
    }

    /// A number in `0.0..1.0` that spreads retries over time. It is `0.5` if there is no randomness.
    pub(crate) fn jitter(&self) -> f64 {
        self.bytes().map_or(0.5, |[a, b, ..]| f64::from(u16::from_be_bytes([a, b])) / 65_536.0)
    }

    /// An independent source: values taken from it do not change the sequence of this one.
    pub(crate) fn split(&self) -> Self {
        match self {
            Self::System => Self::System,
            #[cfg(feature = "test-util")]
            Self::Seeded(state) => Self::Seeded((!state.load(std::sync::atomic::Ordering::Relaxed)).into()),
        }
    }

    fn bytes(&self) -> Option<[u8; 16]> {
        match self {
            Self::System => {
                let mut bytes = [0; 16];
                getrandom::fill(&mut bytes).ok()?;
                Some(bytes)
            }
            #[cfg(feature = "test-util")]
            Self::Seeded(state) => {
                let high = split_mix(state);
                let low = split_mix(state);
                Some(((u128::from(high) << 64) | u128::from(low)).to_be_bytes())
            }
        }
    }
}

/// The error of every operation that needs a new version.
pub(crate) fn no_randomness() -> Error {
    Error::new(
        ErrorKind::KeeperFailed,
        "the operating system gives no random bytes, so record versions can't be generated",
    )
}

/// `SplitMix64` (Steele, Lea, Flood 2014): good enough to make simulated versions differ.
#[cfg(feature = "test-util")]
fn split_mix(state: &std::sync::atomic::AtomicU64) -> u64 {
    const GAMMA: u64 = 0x9E37_79B9_7F4A_7C15;
    let next = state.fetch_add(GAMMA, std::sync::atomic::Ordering::Relaxed).wrapping_add(GAMMA);
    let mixed = (next ^ (next >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}
