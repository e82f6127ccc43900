//! What this program and its guard tell each other: one message a line.

use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ToGuard {
    /// Kill everything at this time of [`boot_time`]. Each message replaces the last one.
    KillAt(Duration),
    /// Send this signal to the command.
    Signal(i32),
    /// Kill everything now.
    Kill,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FromGuard {
    Started {
        pid: i32,
    },
    /// The command has ended, with this exit code. Its descendants are killed next.
    Exited {
        code: u8,
    },
    /// No process of the tree is left.
    AllDead,
}

pub(super) fn line(message: &impl Serialize) -> Vec<u8> {
    // Numbers and names of variants can always be written.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

/// The time since this machine was booted, with the time that it was suspended. Leases run on this clock.
pub(crate) fn boot_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(time).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::time::Instant;

    use super::*;

    /// The guard gets a deadline ten times a second. On an idle machine and optimised, it takes 2 µs.
    #[test]
    fn deadline_is_sent_in_microseconds() {
        let (mut socket, mut guard) = UnixStream::pair().unwrap();
        let reader = std::thread::spawn(move || while guard.read(&mut [0; 1_024]).unwrap() > 0 {});
        let mut times: Vec<Duration> = (0..2_000)
            .map(|_| {
                let start = Instant::now();
                socket.write_all(&line(&ToGuard::KillAt(boot_time()))).unwrap();
                start.elapsed()
            })
            .collect();
        drop(socket);
        reader.join().unwrap();
        times.sort();
        println!("{:?} at p50, {:?} at p99", times[1_000], times[1_980]);
        assert!(times[1_000] < Duration::from_micros(200), "{:?}", times[1_000]);
    }
}
