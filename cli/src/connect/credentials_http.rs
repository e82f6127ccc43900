//! The HTTP client of credentials providers, which reaches the agents of this machine without a proxy.
//!
//! The agents of ECS and EKS and the metadata service of EC2 speak plain HTTP. A proxy would read the token of the request,
//! and could not reach them. STS, SSO and sign-in speak HTTPS, and may need the proxy.

use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;

use super::trust::TrustedCertificates;

pub(super) fn http_client(trust: &TrustedCertificates) -> anyhow::Result<SharedHttpClient> {
    // The keeper loads credentials too, and must not wait for a connection of another thread (R10).
    let clients = [trust.http_client_with(0, ProxyConfig::disabled())?, trust.http_client(0)?];
    Ok(http_client_fn(move |settings, components| {
        let [plain, https] = clients.each_ref().map(|client| client.http_connector(settings, components));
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
