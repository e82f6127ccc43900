//! Loads the trusted certificate authorities, and builds HTTP clients that use them.

use std::sync::Arc;

use anyhow::{Context, ensure};
use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::{Builder, ConnectorBuilder, tls};
use dynamo_elector::aws_sdk_dynamodb::config::{RuntimeComponents, SharedHttpClient};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::input;

#[derive(Debug)]
pub(crate) struct TrustedCertificates {
    pub(super) pem: Arc<[u8]>,
    /// Says how many authorities are trusted and where they come from, for `doctor`.
    pub(crate) source: String,
}

impl TrustedCertificates {
    /// With a `bundle`, trusts only its authorities, as the AWS CLI does. Otherwise trusts the system's authorities, or
    /// Mozilla's if the system has none.
    pub(super) fn load(bundle: Option<&str>) -> anyhow::Result<Self> {
        let Some(path) = bundle else {
            return Self::of(&rustls_native_certs::load_native_certs().certs, "of this system").or_else(|_| {
                Self::of(webpki_root_certs::TLS_SERVER_ROOT_CERTS, "built in, since this system has none")
            });
        };

        let read = || {
            let text = input::text(&std::fs::read(path)?);
            let certificates: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
            Self::of(&certificates, &format!("of {path}"))
        };
        read().with_context(|| format!("can't use {path}, which AWS_CA_BUNDLE or ca_bundle names"))
    }

    fn of(certificates: &[CertificateDer<'_>], source: &str) -> anyhow::Result<Self> {
        let mut valid = RootCertStore::empty();
        let mut pem = String::new();
        for certificate in certificates {
            // Skip certificates that can't be parsed, because the SDK would panic at them.
            if valid.add(certificate.clone()).is_err() {
                continue;
            }
            let text = aws_smithy_types::base64::encode(certificate);
            pem.extend(["-----BEGIN CERTIFICATE-----\n", &text, "\n-----END CERTIFICATE-----\n"]);
        }

        ensure!(!valid.is_empty(), "it has no certificate in PEM format");
        Ok(Self { pem: pem.into_bytes().into(), source: format!("{} certificate authorities {source}", valid.len()) })
    }

    /// An HTTP client that keeps up to `idle` idle connections. A connection is driven by the runtime that opened it.
    pub(crate) fn http_client(&self, idle: usize) -> anyhow::Result<SharedHttpClient> {
        self.http_client_with(idle, ProxyConfig::from_env())
    }

    pub(super) fn http_client_with(&self, idle: usize, proxy: ProxyConfig) -> anyhow::Result<SharedHttpClient> {
        let trusted = tls::TrustStore::empty().with_pem_certificate(&*self.pem);
        let context = tls::TlsContext::builder().with_trust_store(trusted).build()?;
        Ok(Builder::new().build_with_connector_fn(move |settings, components| {
            let provider = tls::Provider::Rustls(tls::rustls_provider::CryptoMode::AwsLc);
            let connector = ConnectorBuilder::default().pool_max_idle_per_host(idle).tls_provider(provider);
            let mut connector = connector.tls_context(context.clone());
            connector.set_connector_settings(settings.cloned());
            connector.set_sleep_impl(components.and_then(RuntimeComponents::sleep_impl));
            connector.set_proxy_config(Some(proxy.clone()));
            connector.build()
        }))
    }
}
