//! Loads the trusted certificate authorities, and builds HTTP clients that use them.

use std::path::Path;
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
            return Self::of(&system_certificates(), "of this system").or_else(|_| {
                Self::of(webpki_root_certs::TLS_SERVER_ROOT_CERTS, "built in, since this system has none")
            });
        };

        let read = || {
            let text = input::text(&std::fs::read(path)?).unwrap_or_default();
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

fn system_certificates() -> Vec<CertificateDer<'static>> {
    let is_overridden = ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().any(|name| std::env::var_os(name).is_some());
    let may_use_debian_layout = !is_overridden && !Path::new("/etc/pki").exists();
    if may_use_debian_layout && let Some(certificates) = read_bundle_and_additions(Path::new("/etc/ssl/certs")) {
        return certificates;
    }
    rustls_native_certs::load_native_certs().certs
}

/// Reads the folder's bundle, and the certificates that an operator has added beside it. `None` if there is no bundle.
///
/// Debian and Alpine have each authority twice in this folder: in the bundle, and as a link to a file of its own. The
/// links are skipped, because reading those 150 files would take most of the time of a short command.
fn read_bundle_and_additions(folder: &Path) -> Option<Vec<CertificateDer<'static>>> {
    if !folder.join("ca-certificates.crt").is_file() {
        return None;
    }

    let is_repeated = |file: &Path| {
        let is_alias = |target: &Path| target.parent() == Some(Path::new(""));
        file.read_link().is_ok_and(|target| target.starts_with("/usr/share/ca-certificates") || is_alias(&target))
    };
    let files = folder.read_dir().ok()?.flatten().map(|entry| entry.path()).filter(|file| !is_repeated(file));
    Some(files.flat_map(|file| rustls_native_certs::load_certs_from_paths(Some(&file), None).certs).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn authorities_beside_the_bundle_are_read_once() {
        let folder = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::NamedTempFile::new().unwrap();
        let authority = || rcgen::generate_simple_self_signed(["test".to_owned()]).unwrap().cert.pem();

        std::fs::write(folder.path().join("mounted.pem"), authority()).unwrap();
        assert!(read_bundle_and_additions(folder.path()).is_none(), "without a bundle, every file counts");

        std::fs::write(folder.path().join("ca-certificates.crt"), authority() + &authority()).unwrap();
        std::fs::write(&elsewhere, authority()).unwrap();
        symlink(elsewhere.path(), folder.path().join("linked.pem")).unwrap();
        symlink("mounted.pem", folder.path().join("1a2b3c4d.0")).unwrap();
        assert_eq!(read_bundle_and_additions(folder.path()).unwrap().len(), 4);
    }
}
