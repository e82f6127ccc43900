//! What locks and elections share: the lease, its heartbeats and its deadline, and the keeper thread.

mod abandoned_claims;
mod blocking_threads;
mod cancel_safety;
mod client_shutdown;
mod clock_set_back;
mod dropped_clients;
mod duration_changes;
mod ensure;
mod heartbeats;
mod late_ends;
mod process_pauses;
mod release_file;
mod retries;
mod wakers;
