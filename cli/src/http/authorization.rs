//! Decides whether a client may make changes, such as a handoff or a pause, and whether it may read a loopback server.
//!
//! The API token is read from its file at each request, and compared in constant time.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};
use subtle::ConstantTimeEq;

use super::listener::Peer;
use super::request::ApiError;

/// Authorises clients that send the API token, and processes of the same user that connect to a Unix socket.
#[derive(Debug, Clone)]
pub(super) struct Authorizer {
    api_token_file: Option<PathBuf>,
}

impl Authorizer {
    /// # Errors
    ///
    /// The file with the API token can't be read, or is empty.
    pub(super) async fn new(api_token_file: Option<PathBuf>) -> anyhow::Result<Self> {
        if let Some(file) = &api_token_file {
            read_token(file).await?;
        }
        Ok(Self { api_token_file })
    }

    /// Whether an API token is configured. The forms of the web UI can't be used without an API token.
    pub(super) const fn has_token(&self) -> bool {
        self.api_token_file.is_some()
    }

    pub(super) async fn authorize(&self, peer: Peer, headers: &HeaderMap) -> Result<(), ApiError> {
        match peer {
            Peer::Local { is_same_user: true, .. } => return Ok(()),
            Peer::Network => check_host(headers)?,
            Peer::Local { .. } => {}
        }
        self.check_token(bearer_token(headers)).await
    }

    pub(super) async fn check_token(&self, given: Option<&str>) -> Result<(), ApiError> {
        let Some(file) = &self.api_token_file else {
            return Err(unauthorized("start dynamo-elector with --api-token-file to allow this"));
        };

        // The file is read at each request, so that the API token can be rotated without a restart.
        let token = read_token(file).await.map_err(|_| unauthorized("the token file is unusable"))?;
        match given.map(str::trim) {
            None | Some("") => Err(unauthorized("a bearer token is needed")),
            Some(given) if bool::from(given.as_bytes().ct_eq(token.as_bytes())) => Ok(()),
            Some(_) => Err(unauthorized("the token is wrong: use the one in the file of --api-token-file")),
        }
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let authorization = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = authorization.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") { Some(token) } else { None }
}

const fn unauthorized(message: &'static str) -> ApiError {
    ApiError(StatusCode::UNAUTHORIZED, message)
}

pub(super) fn check_host(headers: &HeaderMap) -> Result<(), ApiError> {
    if has_trusted_host(headers) {
        Ok(())
    } else {
        Err(ApiError(StatusCode::MISDIRECTED_REQUEST, "use the IP address of this server, or localhost"))
    }
}

/// Whether the `Host` header is an IP address or `localhost`. This guards against DNS rebinding, in which a hostile
/// web site points its own DNS name at this machine. The browser then sends that DNS name as `Host`.
fn has_trusted_host(headers: &HeaderMap) -> bool {
    let Some(value) = headers.get(header::HOST) else { return false };
    let Ok(authority) = Authority::try_from(value.as_bytes()) else { return false };

    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}

/// Keeps web pages from reading a server on a loopback address by DNS rebinding. A hostile site needs a public DNS name for
/// that. Names without a dot, and those under `.localhost` and `.internal`, are not public.
///
/// Headers such as `X-Forwarded-Host` grant nothing, because the page can set them.
pub(super) fn check_host_on_loopback(headers: &HeaderMap) -> Result<(), ApiError> {
    // A browser always sends the header.
    let Some(value) = headers.get(header::HOST).filter(|value| !value.is_empty()) else { return Ok(()) };

    let is_private = |host: String| !host.contains('.') || host.ends_with(".localhost") || host.ends_with(".internal");
    let host = Authority::try_from(value.as_bytes()).map(|authority| authority.host().to_ascii_lowercase());
    if has_trusted_host(headers) || host.is_ok_and(is_private) {
        return Ok(());
    }
    let message = "use the IP address of this server, or localhost; a proxy must send the header `Host: localhost`";
    Err(ApiError(StatusCode::MISDIRECTED_REQUEST, message))
}

/// Reads the API token from `file`, and trims the white space around it.
async fn read_token(file: &Path) -> anyhow::Result<String> {
    let bytes = tokio::fs::read(file).await.with_context(|| format!("can't read {}", file.display()))?;
    let text = crate::input::text(&bytes);
    ensure!(!text.contains(char::REPLACEMENT_CHARACTER), "{} is not text", file.display());
    let token = text.trim().to_owned();
    ensure!(!token.is_empty(), "{} has no token", file.display());
    Ok(token)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn is_trusted(host: &str) -> bool {
        let headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_str(host).unwrap())]);
        has_trusted_host(&headers)
    }

    #[test]
    fn host_with_dns_name_is_refused() {
        for host in ["127.0.0.1:4040", "127.0.0.1", "[::1]:4040", "localhost:4040", "LOCALHOST", "10.0.0.7:80"] {
            assert!(is_trusted(host), "{host}");
        }

        for host in ["evil.example", "evil.example:4040", "127.0.0.1.evil.example", "localhost.evil.example", "", "a b"]
        {
            assert!(!is_trusted(host), "{host}");
        }
        assert!(!has_trusted_host(&HeaderMap::new()));
    }
}
