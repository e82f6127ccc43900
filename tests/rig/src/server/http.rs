//! A minimal server side of HTTP/1.1 and TLS, enough for the AWS SDKs. The module uses no HTTP library, because a
//! library would refuse to send the malformed responses that tests need.

use std::io;
use std::sync::{Arc, LazyLock};

use dynamo_elector::Embedded;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use hyper::http::request::Parts;
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

/// A self-signed certificate, and the server's side of TLS with that certificate.
struct Identity {
    certificate_pem: String,
    acceptor: TlsAcceptor,
}

static IDENTITY: LazyLock<Identity> = LazyLock::new(|| {
    let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned(), "dynamodb.test".to_owned()]).unwrap();
    let chain = vec![signed.cert.der().clone()];
    let key = PrivatePkcs8KeyDer::from(signed.signing_key.serialize_der()).into();

    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let config = builder.with_no_client_auth().with_single_cert(chain, key).unwrap();

    Identity { certificate_pem: signed.cert.pem(), acceptor: TlsAcceptor::from(Arc::new(config)) }
});

/// The self-signed certificate of all servers of this process, in PEM. The certificate is valid only for `127.0.0.1`
/// and `dynamodb.test`.
pub fn certificate() -> &'static str {
    &IDENTITY.certificate_pem
}

pub(super) fn tls() -> &'static TlsAcceptor {
    &IDENTITY.acceptor
}

#[derive(Debug, Clone)]
pub struct Request {
    /// The path, including the query string.
    pub path: String,
    pub body: Vec<u8>,
    /// The parsed body as it arrived, even if a handler changes `body`. `Null` if the body is not JSON.
    pub json: Value,
    /// When the request's connection was opened, by [`crate::clock::now`]. This timestamp also identifies the
    /// connection.
    pub connection_opened: u64,
    headers: Vec<(String, String)>,
    /// The number of bytes in the head and the body together.
    pub(super) size: usize,
}

impl Request {
    /// Reads the next request. Returns `None` if the client has closed the connection.
    pub(super) async fn read(from: &mut (impl AsyncBufRead + Unpin + Send)) -> io::Result<Option<Self>> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if from.read_line(&mut head).await? == 0 {
                return Ok(None);
            }
        }

        let path = head.split(' ').nth(1).unwrap_or_default().to_owned();
        let headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect();
        let mut request =
            Self { path, body: Vec::new(), json: Value::Null, connection_opened: 0, headers, size: head.len() };

        assert_eq!(request.header("transfer-encoding"), None, "this server needs the length of a request");
        let length = match request.header("content-length") {
            Some(length) => length.parse().map_err(io::Error::other)?,
            None => 0,
        };
        request.body.resize(length, 0);
        request.size += from.read_exact(&mut request.body).await?;
        request.json = serde_json::from_slice(&request.body).unwrap_or_default();

        Ok(Some(request))
    }

    /// Converts a request that hyper has parsed.
    pub(super) fn from_parts(head: &Parts, body: Vec<u8>) -> Self {
        let mut headers = Vec::new();
        for (name, value) in &head.headers {
            headers.push((name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
        }

        let path = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
        let json = serde_json::from_slice(&body).unwrap_or_default();
        Self { path, json, connection_opened: 0, headers, size: body.len(), body }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        Some(value)
    }

    /// The operation's name, such as `UpdateItem`. `None` if the request is for a service other than DynamoDB.
    pub fn operation(&self) -> Option<&str> {
        self.header("x-amz-target")?.rsplit('.').next()
    }

    /// Lets the engine execute `body`.
    pub async fn dispatch(mut self, engine: Embedded) -> Response {
        let body = std::mem::take(&mut self.body);
        let (status, body) = engine.dispatch(self.operation().unwrap_or_default(), body).await;
        Response::new(status, body).with_header("content-type", "application/x-amz-json-1.0")
    }
}

pub struct Response {
    pub status: u16,
    pub body: Vec<u8>,
    /// The header lines, each with its line break.
    headers: String,
    /// The bytes that the server sends in place of the status, the headers and the body.
    pub(super) raw: Option<BoxStream<'static, Vec<u8>>>,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, body: body.into(), headers: String::new(), raw: None }
    }

    /// An error in DynamoDB's format.
    pub fn error(status: u16, code: &str) -> Self {
        Self::new(status, format!(r#"{{"__type":"com.amazonaws.dynamodb.v20120810#{code}"}}"#))
    }

    /// Sends these bytes in place of a response, and then closes the connection. The server takes the next piece
    /// from the stream only after sending the previous piece.
    pub fn raw(pieces: impl Stream<Item = Vec<u8>> + Send + 'static) -> Self {
        Self { raw: Some(pieces.boxed()), ..Self::new(0, []) }
    }

    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    /// The name and the value of each header.
    pub(super) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers.lines().filter_map(|line| line.split_once(": "))
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let head = format!("HTTP/1.1 {} -\r\n{}content-length: {}\r\n\r\n", self.status, self.headers, self.body.len());
        [head.as_bytes(), &self.body].concat()
    }
}
