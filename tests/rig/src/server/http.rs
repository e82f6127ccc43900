//! As much of HTTP/1.1 and TLS as the SDKs of AWS need. A library would refuse to send the broken responses that tests
//! ask for.

use std::io;
use std::sync::{Arc, LazyLock};

use dynamo_elector::Embedded;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

/// The certificate in PEM, and the server's side of TLS with it.
static IDENTITY: LazyLock<(String, TlsAcceptor)> = LazyLock::new(|| {
    let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned(), "dynamodb.test".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(signed.signing_key.serialize_der()).into();
    let builder =
        ServerConfig::builder_with_provider(Arc::new(default_provider())).with_safe_default_protocol_versions();
    let config = builder.unwrap().with_no_client_auth().with_single_cert(vec![signed.cert.der().clone()], key);
    (signed.cert.pem(), TlsAcceptor::from(Arc::new(config.unwrap())))
});

/// The self-signed certificate of all servers of this process, in PEM. It is valid only for `127.0.0.1` and `dynamodb.test`.
pub fn certificate() -> &'static str {
    &IDENTITY.0
}

pub(super) fn tls() -> &'static TlsAcceptor {
    &IDENTITY.1
}

#[derive(Debug, Clone)]
pub struct Request {
    /// With the query.
    pub path: String,
    pub body: Vec<u8>,
    /// The body as it arrived. `Null` if it is not JSON.
    pub json: Value,
    headers: Vec<(String, String)>,
    /// The number of bytes, with the head.
    pub(super) size: usize,
}

impl Request {
    /// `None` at the end of the connection.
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
        let mut request = Self { path, body: Vec::new(), json: Value::Null, headers, size: head.len() };
        assert_eq!(request.header("transfer-encoding"), None, "this server needs the length of a request");
        let length = request.header("content-length").map_or(Ok(0), str::parse).map_err(io::Error::other)?;
        request.body.resize(length, 0);
        request.size += from.read_exact(&mut request.body).await?;
        request.json = serde_json::from_slice(&request.body).unwrap_or_default();
        Ok(Some(request))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    /// For example `UpdateItem`. `None` if the request is for another service than DynamoDB.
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
    /// Each with its line break.
    headers: String,
    pub(super) raw: Option<BoxStream<'static, Vec<u8>>>,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, body: body.into(), headers: String::new(), raw: None }
    }

    /// Sends these bytes in place of a response, and then closes the connection. Each piece is taken from the stream
    /// when the one before it has been sent.
    pub fn raw(pieces: impl Stream<Item = Vec<u8>> + Send + 'static) -> Self {
        Self { raw: Some(pieces.boxed()), ..Self::new(0, []) }
    }

    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let head = format!("HTTP/1.1 {} -\r\n{}content-length: {}\r\n\r\n", self.status, self.headers, self.body.len());
        [head.as_bytes(), &self.body].concat()
    }
}
