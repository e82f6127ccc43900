//! A small HTTP client. The client shares no code with the server under test.

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

/// The timeout of a read, which is long enough for a server that a test has stopped for some seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The address of a server.
#[derive(Debug, Clone)]
pub enum Server {
    Tcp(String),
    Unix(PathBuf),
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers, in lower case.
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
        match self {
            Self::Tcp(address) => {
                let stream = TcpStream::connect(address)?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                Ok(Box::new(stream))
            }
            Self::Unix(path) => {
                let stream = UnixStream::connect(path)?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                Ok(Box::new(stream))
            }
        }
    }

    /// Sends a request, and leaves the response unread.
    pub fn open(&self, request: &str, headers: &str) -> std::io::Result<Box<dyn Read + Send>> {
        let mut stream = self.connect()?;
        let host = if headers.contains("Host:") { "" } else { "Host: localhost\r\n" };
        let message = format!("{request} HTTP/1.1\r\n{host}Connection: close\r\n{headers}\r\n");

        // The request is sent in one write, because the server may respond and disconnect before a second write.
        stream.write_all(message.as_bytes())?;
        Ok(Box::new(stream))
    }

    /// Sends a request, and reads the response. `request` is a method and a path. Each header ends with `\r\n`.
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
        // `send` takes no body, so the form is appended to the headers. `Content-Length` excludes the line break that
        // `open` adds after the form.
        let headers = format!("{headers}Content-Length: {}\r\n\r\n{form}", form.len());
        self.send(&format!("POST {path}"), &headers).unwrap()
    }

    /// The server-sent events after the position `after`. Without a position, the stream begins with a snapshot.
    pub fn events(&self, path: &str, after: Option<&str>) -> impl Iterator<Item = Event> + use<> {
        let headers = after.map(|position| format!("Last-Event-ID: {position}\r\n")).unwrap_or_default();
        let response = self.open(&format!("GET {path}"), &headers).unwrap();

        let mut lines = BufReader::new(response).lines();
        std::iter::from_fn(move || Event::read(&mut lines))
    }
}

/// A server-sent event.
#[derive(Debug, Default)]
pub struct Event {
    pub kind: String,
    pub id: String,
    pub data: Value,
}

impl Event {
    /// Reads the next event. Returns `None` if the stream ends or fails first.
    fn read(lines: &mut Lines<impl BufRead>) -> Option<Self> {
        let mut event = Self::default();
        loop {
            let line = lines.next()?.ok()?;
            if line.is_empty() && !event.kind.is_empty() {
                return Some(event);
            }

            match line.split_once(": ") {
                Some(("event", kind)) => event.kind = kind.to_owned(),
                Some(("id", id)) => event.id = id.to_owned(),
                Some(("data", data)) => event.data = serde_json::from_str(data).unwrap(),
                // The other lines are the response's head, chunk sizes and comments.
                _ => {}
            }
        }
    }

    /// The sequence number with which the event's ID begins.
    pub fn number(&self) -> u64 {
        self.id.split('-').next().unwrap().parse().unwrap()
    }
}
