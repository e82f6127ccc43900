//! Which certificate authorities connections trust.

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
    /// How many there are, and from where.
    pub(crate) source: String,
}

impl TrustedCertificates {
    /// Those of a bundle alone, as in the AWS CLI. Otherwise those of the system, or Mozilla's if it has none.
    pub(super) fn load(bundle: Option<&str>) -> anyhow::Result<Self> {
        let Some(path) = bundle else {
            return Self::of(&of_system(), "of this system").or_else(|_| {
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
        let (mut valid, mut pem) = (RootCertStore::empty(), String::new());
        // The SDK panics at a certificate that it can't parse.
        for certificate in certificates.iter().filter(|certificate| valid.add((*certificate).clone()).is_ok()) {
            let text = aws_smithy_types::base64::encode(certificate);
            pem.extend(["-----BEGIN CERTIFICATE-----\n", &text, "\n-----END CERTIFICATE-----\n"]);
        }
        ensure!(!valid.is_empty(), "it has no certificate in PEM format");
        Ok(Self { pem: pem.into_bytes().into(), source: format!("{} certificate authorities {source}", valid.len()) })
    }

    /// An HTTP client that keeps `idle` connections. Each belongs to the runtime that has opened it.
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

fn of_system() -> Vec<CertificateDer<'static>> {
    let is_chosen = ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().any(|name| std::env::var_os(name).is_some());
    let is_usual = !is_chosen && !Path::new("/etc/pki").exists();
    let bundled = is_usual.then(|| beside_bundle(Path::new("/etc/ssl/certs"))).flatten();
    bundled.unwrap_or_else(|| rustls_native_certs::load_native_certs().certs)
}

/// Debian and Alpine have each authority twice in this folder: in one bundle, and as a link to a file of its own. Reading
/// those 150 files would take most of the time of a short command. What an operator has added beside them is read too.
fn beside_bundle(folder: &Path) -> Option<Vec<CertificateDer<'static>>> {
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
        let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let authority = || rcgen::generate_simple_self_signed(["test".to_owned()]).unwrap().cert.pem();
        std::fs::write(folder.path().join("mounted.pem"), authority()).unwrap();
        assert!(beside_bundle(folder.path()).is_none(), "without a bundle, every file counts");
        std::fs::write(folder.path().join("ca-certificates.crt"), authority() + &authority()).unwrap();
        std::fs::write(&elsewhere, authority()).unwrap();
        symlink(elsewhere.path(), folder.path().join("linked.pem")).unwrap();
        symlink("mounted.pem", folder.path().join("1a2b3c4d.0")).unwrap();
        assert_eq!(beside_bundle(folder.path()).unwrap().len(), 4);
    }
}
