//! A store that sends invalid responses over TCP: what the client reads of them, where requests go, and when the leader
//! stops.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, Leadership, LockClient, Timing};
use tokio::runtime::Runtime;

use crate::{ShortLived, clock, sdk};

/// What the server does with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Responses as DynamoDB does.
    Answer,
    /// Sends bytes that are not HTTP.
    Noise,
    /// Sends an endless body as fast as the client reads it.
    Endless,
    /// Sends the same with a declared length.
    Announced,
    /// Sends a body byte by byte, without an end.
    Trickle,
    /// Sends headers one by one, without an end.
    Headers,
    /// Sends an endless number of headers as fast as the client reads them.
    ManyHeaders,
    /// Sends less than the declared length, and closes the connection.
    Short,
    /// Redirects to another server, with a status that keeps method and body.
    Redirect(SocketAddr),
    /// Sends a compressed body that would expand a thousandfold.
    ZipBomb,
    /// Closes the connection without a response.
    HangUp,
}

#[derive(Clone)]
struct Server {
    address: SocketAddr,
    mode: Arc<Mutex<Mode>>,
    /// The most bytes that were sent over one connection in another mode than `Answer`.
    longest: Arc<AtomicU64>,
    requests: Arc<AtomicU64>,
}

impl Server {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self {
            address: listener.local_addr().unwrap(),
            mode: Arc::new(Mutex::new(Mode::Answer)),
            longest: Arc::default(),
            requests: Arc::default(),
        };
        let (acceptor, engine) = (server.clone(), Embedded::in_memory().unwrap());
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (server, engine) = (acceptor.clone(), engine.clone());
                // A client may disconnect at any time.
                std::thread::spawn(move || server.serve(&engine, stream.unwrap()).ok());
            }
        });
        server
    }

    fn set_mode(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
    }

    fn serve(&self, engine: &Embedded, stream: TcpStream) -> std::io::Result<()> {
        let (mut requests, mut responses) = (BufReader::new(stream.try_clone()?), stream);
        while let Some((target, body)) = request(&mut requests)? {
            self.requests.fetch_add(1, Ordering::SeqCst);
            let mode = *self.mode.lock().unwrap();
            if mode != Mode::Answer {
                return self.misbehave(mode, &mut responses);
            }
            let (status, body) = futures::executor::block_on(engine.dispatch(&target, body));
            write!(responses, "HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n", body.len())?;
            responses.write_all(&body)?;
        }
        Ok(())
    }

    /// Returns when the connection ends.
    fn misbehave(&self, mode: Mode, to: &mut TcpStream) -> std::io::Result<()> {
        let mut sent = 0;
        let mut send = |bytes: &[u8]| {
            to.write_all(bytes)?;
            sent += bytes.len() as u64;
            self.longest.fetch_max(sent, Ordering::SeqCst);
            Ok(())
        };
        let chunk = vec![b' '; 64 * 1024];
        match mode {
            Mode::Answer | Mode::HangUp => Ok(()),
            Mode::Noise => send(&chunk),
            Mode::Endless => {
                send(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")?;
                loop {
                    send(b"10000\r\n")?;
                    send(&chunk)?;
                    send(b"\r\n")?;
                }
            }
            Mode::Announced => {
                send(b"HTTP/1.1 200 OK\r\ncontent-length: 1099511627776\r\n\r\n")?;
                loop {
                    send(&chunk)?;
                }
            }
            Mode::Trickle => {
                send(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")?;
                loop {
                    send(b"1\r\n \r\n")?;
                    std::thread::sleep(Duration::from_millis(50));
                }
            }
            Mode::Headers => {
                send(b"HTTP/1.1 200 OK\r\n")?;
                loop {
                    send(b"x-more: and more\r\n")?;
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
            Mode::ManyHeaders => {
                send(b"HTTP/1.1 200 OK\r\n")?;
                loop {
                    send(b"x-more: and more, as fast as they are read, until the client stops reading\r\n")?;
                }
            }
            Mode::Short => send(b"HTTP/1.1 200 OK\r\ncontent-length: 100000\r\n\r\n{\"ConsumedCapacity\":"),
            Mode::Redirect(elsewhere) => {
                let location = format!("HTTP/1.1 307 -\r\nlocation: http://{elsewhere}/\r\ncontent-length: 0\r\n\r\n");
                send(location.as_bytes())
            }
            Mode::ZipBomb => {
                // Compressed zeros: one block that is copied again and again.
                let bomb = [b"\x1f\x8b\x08\0\0\0\0\0\0\x03".as_slice(), &[0xed, 0xc1, 0x01], &[0; 32 * 1024]].concat();
                let head =
                    format!("HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ncontent-length: {}\r\n\r\n", bomb.len());
                send(head.as_bytes())?;
                send(&bomb)
            }
        }
    }
}

/// The operation and the body of the next request. `None` at the end of the connection.
fn request(from: &mut BufReader<TcpStream>) -> std::io::Result<Option<(String, Vec<u8>)>> {
    let (mut target, mut length) = (String::new(), 0);
    loop {
        let mut line = String::new();
        if from.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        match line.trim_end().split_once(": ") {
            None if line.trim_end().is_empty() => break,
            Some((name, value)) if name.eq_ignore_ascii_case("x-amz-target") => target = value.to_owned(),
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => length = value.parse().unwrap(),
            _ => {}
        }
    }
    let mut body = vec![0; length];
    from.read_exact(&mut body)?;
    Ok(Some((target, body)))
}

async fn lead(server: &Server) -> (Elector, Leadership) {
    let client = sdk(&format!("http://{}", server.address), &ShortLived::default());
    let locks =
        LockClient::builder(&client, "locks").create_table().timing(Timing::aggressive()).build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    (elector, leadership)
}

/// The store of a leader changes to this mode. The leader stops in time and reports the error, and the elector leads
/// again after the store has recovered. Returns the most bytes that the server could send over one connection.
fn survive(mode: Mode) -> u64 {
    let server = Server::start();
    Runtime::new().unwrap().block_on(async {
        let timing = Timing::aggressive();
        let (elector, leadership) = lead(&server).await;
        server.set_mode(mode);
        let changed_at = clock();
        while futures::FutureExt::now_or_never(leadership.cancelled()).is_none() {
            // The token may fire late on a busy machine, but validity is read from the clock.
            assert!(changed_at.elapsed() < timing.validity() * 3, "{mode:?}: the leader never stops");
            // The time is read before the check, so a slow machine cannot make the test fail.
            let at = changed_at.elapsed();
            assert!(!leadership.is_valid() || at <= timing.validity(), "{mode:?}: valid after {at:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(leadership.end_reason(), Some(EndReason::Deadline), "{mode:?}");
        let last_error = elector.status().latest().last_error.clone().unwrap();
        assert_eq!(last_error.kind, ErrorKind::Unavailable, "{mode:?}: {last_error:?}");
        assert!(last_error.message.len() < 300, "{mode:?}: {last_error:?}");
        drop(leadership);
        server.set_mode(Mode::Answer);
        let again =
            tokio::time::timeout(Duration::from_secs(30), elector.campaign()).await.expect("no recovery").unwrap();
        assert!(again.is_valid() && again.fencing_token() >= 2, "{mode:?}");
        server.longest.load(Ordering::SeqCst)
    })
}

const BOUND: u64 = 16 * 1024 * 1024;
/// The most data that the socket buffers of one connection hold on both sides.
const SOCKETS: u64 = 16 * 1024 * 1024;

#[test]
fn endless_response_is_read_up_to_limit() {
    let longest = survive(Mode::Endless);
    assert!(longest > BOUND / 2, "{longest} bytes were sent: the limit was not reached");
    assert!(longest <= BOUND + SOCKETS, "{longest} bytes of one answer were read");
}

#[test]
fn response_announcing_a_terabyte_is_not_read() {
    let longest = survive(Mode::Announced);
    assert!(longest <= SOCKETS, "{longest} bytes of one answer were read");
}

#[test]
fn trickling_responses_and_endless_headers_time_out() {
    survive(Mode::Trickle);
    survive(Mode::Headers);
}

#[test]
fn header_flood_is_read_up_to_limit() {
    let longest = survive(Mode::ManyHeaders);
    assert!(longest <= SOCKETS, "{longest} bytes of one answer were read");
}

#[test]
fn garbage_and_truncated_responses_are_rejected() {
    for mode in [Mode::Noise, Mode::Short, Mode::ZipBomb, Mode::HangUp] {
        survive(mode);
    }
}

/// Requests contain a signature and the key of a lock, so they must not follow a redirect.
#[test]
fn redirects_are_not_followed() {
    let elsewhere = Server::start();
    survive(Mode::Redirect(elsewhere.address));
    assert_eq!(elsewhere.requests.load(Ordering::SeqCst), 0, "a request was sent elsewhere");
}

/// The user's runtime is dropped while it acquires a lock and the store does not response. Nothing panics, and the
/// unfinished acquisition blocks no other client.
#[test]
fn runtime_dropped_during_request_blocks_no_lock() {
    let server = Server::start();
    let other = Runtime::new().unwrap();
    let client = |server: &Server| sdk(&format!("http://{}", server.address), &ShortLived::default());
    let locks = other.block_on(async {
        let builder = LockClient::builder(&client(&server), "locks").create_table().timing(Timing::aggressive());
        builder.build().await.unwrap()
    });
    let runtime = Runtime::new().unwrap();
    let first = runtime.block_on(async {
        LockClient::builder(&client(&server), "locks").timing(Timing::aggressive()).build().await.unwrap()
    });
    server.set_mode(Mode::Trickle);
    let before = server.requests.load(Ordering::SeqCst);
    let client_of_runtime = first.clone();
    let pending = runtime.spawn(async move { client_of_runtime.acquire("job").await.map(|lock| lock.is_valid()) });
    while server.requests.load(Ordering::SeqCst) == before {
        std::thread::sleep(Duration::from_millis(5));
    }
    drop(runtime);
    assert!(futures::executor::block_on(pending).unwrap_err().is_cancelled());
    server.set_mode(Mode::Answer);
    let lock = other.block_on(async {
        tokio::time::timeout(Duration::from_secs(20), locks.acquire("job")).await.expect("the lock is blocked").unwrap()
    });
    assert!(lock.is_valid());
    // The client that lost its runtime has its own keeper, and continues.
    let record = other.block_on(first.get("job")).unwrap().unwrap();
    assert_eq!(record.owner(), locks.owner());
}
