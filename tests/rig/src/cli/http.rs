//! A small HTTP client. It shares no code with the server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

/// Long enough for a process that is stopped for some seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub enum Server {
    Tcp(String),
    Unix(PathBuf),
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// In lower case.
    pub head: String,
    pub body: String,
}

trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

impl Server {
    fn connect(&self) -> std::io::Result<Box<dyn Stream>> {
        Ok(match self {
            Self::Tcp(address) => {
                let stream = TcpStream::connect(address)?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                Box::new(stream)
            }
            Self::Unix(path) => {
                let stream = UnixStream::connect(path)?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                Box::new(stream)
            }
        })
    }

    /// Sends a request, and leaves the response unread.
    pub fn open(&self, request: &str, headers: &str) -> std::io::Result<Box<dyn Read + Send>> {
        let mut stream = self.connect()?;
        let host = if headers.contains("Host:") { "" } else { "Host: localhost\r\n" };
        // One write: the server may respond and close before a further piece.
        stream.write_all(format!("{request} HTTP/1.1\r\n{host}Connection: close\r\n{headers}\r\n").as_bytes())?;
        Ok(Box::new(stream))
    }

    /// `request` is a method and a path. Each header ends with `\r\n`.
    pub fn send(&self, request: &str, headers: &str) -> std::io::Result<Response> {
        let mut text = String::new();
        self.open(request, headers)?.read_to_string(&mut text)?;
        let (head, body) = text.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or(std::io::ErrorKind::InvalidData)?;
        Ok(Response { status, head: head.to_lowercase(), body: body.to_owned() })
    }

    pub fn get(&self, path: &str) -> Response {
        self.send(&format!("GET {path}"), "").unwrap()
    }

    pub fn post(&self, path: &str) -> Response {
        self.send(&format!("POST {path}"), "").unwrap()
    }

    /// Sends a form, as a browser does.
    pub fn post_form(&self, path: &str, headers: &str, form: &str) -> Response {
        // The body follows the last header. The line break after it belongs to no request.
        let headers = format!("{headers}Content-Length: {}\r\n\r\n{form}", form.len());
        self.send(&format!("POST {path}"), &headers).unwrap()
    }

    /// The events after a position, or from a snapshot on.
    pub fn events(&self, path: &str, after: Option<&str>) -> impl Iterator<Item = Event> + use<> {
        let headers = after.map(|position| format!("Last-Event-ID: {position}\r\n")).unwrap_or_default();
        let mut lines = BufReader::new(self.open(&format!("GET {path}"), &headers).unwrap()).lines();
        std::iter::from_fn(move || {
            let mut event = Event::default();
            loop {
                let line = lines.next()?.ok()?;
                match line.split_once(": ") {
                    Some(("event", kind)) => event.kind = kind.to_owned(),
                    Some(("id", id)) => event.id = id.to_owned(),
                    Some(("data", data)) => event.data = serde_json::from_str(data).unwrap(),
                    _ if line.is_empty() && !event.kind.is_empty() => return Some(event),
                    // The header, chunk sizes and comments.
                    _ => {}
                }
            }
        })
    }
}

#[derive(Debug, Default)]
pub struct Event {
    pub kind: String,
    pub id: String,
    pub data: Value,
}

impl Event {
    pub fn number(&self) -> u64 {
        self.id.split('-').next().unwrap().parse().unwrap()
    }
}
