//! Tests an application that enables the crypto provider `ring` in rustls, while the SDK enables `aws-lc-rs`. The
//! default provider is global to the process, so this test has a binary of its own.

use dynamo_elector::LockClient;
use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::sdk::client;
use dynamo_elector_rig::server::{Server, certificate};
use tokio_rustls::rustls;

#[tokio::test]
#[allow(deprecated, reason = "applications still call the builder that needs the default provider")]
async fn remedy_of_the_manual_lets_application_and_lock_client_use_tls() {
    // With two providers, rustls cannot choose a default.
    let panic = std::panic::catch_unwind(rustls::ClientConfig::builder).expect_err("rustls has two providers");
    let message = panic.downcast_ref::<String>().expect("a text");
    assert_contains(message, "Could not automatically determine the process-level CryptoProvider");

    // After the call that the manual recommends, the application's builder works.
    rustls::crypto::ring::default_provider().install_default().expect("no provider is installed yet");
    let manual = include_str!("../../../docs/rust-services.md");
    assert_contains(manual, "rustls::crypto::ring::default_provider().install_default()");
    drop(rustls::ClientConfig::builder());

    // The lock client can use HTTPS too.
    let server = Server::start();
    let builder = LockClient::builder(&client(&format!("https://{}", server.address)), "locks");
    let locks = builder.root_certificates(certificate().as_bytes()).create_table().build().await.expect("a client");
    let lock = locks.acquire("job").await.expect("a lock");
    lock.release().await.expect("a release");
}
