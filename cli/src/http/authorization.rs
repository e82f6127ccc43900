//! Who may change something.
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

/// Whoever knows the token in a file. Without a file, only processes of the same user.
#[derive(Debug, Clone)]
pub(super) struct Authorizer {
    api_token_file: Option<PathBuf>,
}

impl Authorizer {
    /// # Errors
    ///
    /// The file can't be read, or is empty.
    pub(super) async fn new(api_token_file: Option<PathBuf>) -> anyhow::Result<Self> {
        if let Some(file) = &api_token_file {
            read_token(file).await?;
        }
        Ok(Self { api_token_file })
    }

    /// Whether there is a token that people can type.
    pub(super) const fn has_token(&self) -> bool {
        self.api_token_file.is_some()
    }

    pub(super) async fn authorize(&self, peer: Peer, headers: &HeaderMap) -> Result<(), ApiError> {
        match peer {
            Peer::Local { is_same_user: true, .. } => return Ok(()),
            Peer::Network => check_host(headers)?,
            Peer::Local { .. } => {}
        }
        let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let given =
            given.and_then(|value| value.split_once(' ')).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        self.check_token(given.map(|(_, token)| token)).await
    }

    pub(super) async fn check_token(&self, given: Option<&str>) -> Result<(), ApiError> {
        let Some(file) = &self.api_token_file else {
            return Err(unauthorized("start dynamo-elector with --api-token-file to allow this"));
        };
        // Read at each request, so that the token can be replaced.
        let token = read_token(file).await.map_err(|_| unauthorized("the token file is unusable"))?;
        match given.map(str::trim).filter(|given| !given.is_empty()) {
            Some(given) if bool::from(given.as_bytes().ct_eq(token.as_bytes())) => Ok(()),
            Some(_) => Err(unauthorized("the token is wrong: use the one in the file of --api-token-file")),
            None => Err(unauthorized("a bearer token is needed")),
        }
    }
}

const fn unauthorized(why: &'static str) -> ApiError {
    ApiError(StatusCode::UNAUTHORIZED, why)
}

pub(super) fn check_host(headers: &HeaderMap) -> Result<(), ApiError> {
    let why = "use the IP address of this server, or localhost";
    if has_trusted_host(headers) { Ok(()) } else { Err(ApiError(StatusCode::MISDIRECTED_REQUEST, why)) }
}

/// A web page can let its own DNS name point to this machine, and then send requests with that name as `Host`. It can't
/// do so with an IP address or `localhost`.
fn has_trusted_host(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.is_some_and(|host| {
        let host = host.host().trim_start_matches('[').trim_end_matches(']');
        host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
    })
}

/// The token in a file, without white space around it.
async fn read_token(file: &Path) -> anyhow::Result<String> {
    let bytes = tokio::fs::read(file).await.with_context(|| format!("can't read {}", file.display()))?;
    let text = crate::input::text(&bytes).with_context(|| format!("{} is not text", file.display()))?;
    let token = text.trim().to_owned();
    ensure!(!token.is_empty(), "{} has no token", file.display());
    Ok(token)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn host_with_dns_name_is_refused() {
        let is_trusted = |host: &str| {
            has_trusted_host(&HeaderMap::from_iter([(header::HOST, HeaderValue::from_str(host).unwrap())]))
        };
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
