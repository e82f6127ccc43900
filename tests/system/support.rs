//! Set-up that several modules share. All clients here have the aggressive timing, so that real-time tests stay short.

use dynamo_elector::{Embedded, LockClient, LockClientBuilder, Timing};
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};

/// A client of the table `locks` in this engine.
pub(crate) async fn embedded_client(engine: &Embedded) -> LockClient {
    LockClient::embedded(engine, "locks").timing(Timing::aggressive()).build().await.unwrap()
}

/// The builder of a client of the table `locks` at this URL, whose credentials expire every two seconds.
pub(crate) fn http_client_builder(endpoint: &str) -> LockClientBuilder {
    LockClient::builder(&renewing_client(endpoint, &ShortLived::default()), "locks").timing(Timing::aggressive())
}
