//! Threads that keep all processors busy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One spinning thread per processor, at normal priority. The threads stop when this value is dropped.
pub(crate) struct BusyThreads {
    stop: Arc<AtomicBool>,
}

impl BusyThreads {
    pub(crate) fn start() -> anyhow::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        for _ in 0..crate::host::cpus()? {
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        Ok(Self { stop })
    }
}

impl Drop for BusyThreads {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
