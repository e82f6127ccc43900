//! The HTTP client for credentials providers, which bypasses the proxy for plain HTTP.
//!
//! The credentials agents of ECS and EKS and the metadata service of EC2 speak plain HTTP. A proxy could not reach
//! them, and would see the request's authorization token. STS, SSO and sign-in speak HTTPS, and may need the proxy.

use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;

use super::trust::TrustedCertificates;

pub(super) fn http_client(trust: &TrustedCertificates) -> anyhow::Result<SharedHttpClient> {
    // Keep no idle connections. The keeper loads credentials too, and must not depend on a connection that another
    // thread's runtime drives (R10).
    let direct = trust.http_client_with(0, ProxyConfig::disabled())?;
    let proxied = trust.http_client(0)?;
    Ok(http_client_fn(move |settings, components| {
        let plain = direct.http_connector(settings, components);
        let https = proxied.http_connector(settings, components);
        SharedHttpConnector::new(ConnectorByScheme { plain, https })
    }))
}

#[derive(Debug)]
struct ConnectorByScheme {
    plain: SharedHttpConnector,
    https: SharedHttpConnector,
}

impl HttpConnector for ConnectorByScheme {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        if request.uri().starts_with("http:") { self.plain.call(request) } else { self.https.call(request) }
    }
}
