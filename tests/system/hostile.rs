//! A store that sends invalid responses over TCP. The tests check how much of a response the client reads, where its
//! requests go, and when the leader stops.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, Leadership, Timing};
use dynamo_elector_rig::checks::{assert_in_range, assert_valid, case};
use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::server::{Response, Server};
use futures::executor::block_on;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::support::http_client_builder;

/// The client reads at most this many bytes of one response.
const RESPONSE_LIMIT: u64 = 16 * 1024 * 1024;
/// The socket buffers on both sides of a connection hold at most this many bytes, which the client has not read.
const SOCKET_BUFFERS: u64 = 16 * 1024 * 1024;

/// What the server sends in place of a valid response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Misbehaviour {
    NotHttp,
    /// An endless body, as fast as the client reads it.
    EndlessBody,
    /// An endless body with a declared length of one terabyte.
    AnnouncedTerabyte,
    /// An endless body, byte by byte.
    TricklingBody,
    /// Endless headers, one at a time.
    TricklingHeaders,
    /// Endless headers, as fast as the client reads them.
    HeaderFlood,
    /// Less than the declared length, after which the server closes the connection.
    TruncatedBody,
    /// A redirect to another server, with a status that keeps the method and the body.
    Redirect(SocketAddr),
    /// A compressed body that would expand a thousandfold.
    ZipBomb,
    /// Nothing. The server closes the connection.
    HangUp,
}

impl Misbehaviour {
    fn bytes(self) -> BoxStream<'static, Vec<u8>> {
        const OK: &str = "HTTP/1.1 200 OK\r\n";
        let chunked_head = format!("{OK}transfer-encoding: chunked\r\n\r\n");
        let spaces = " ".repeat(0x10000);

        match self {
            Self::NotHttp => finite(spaces),
            Self::EndlessBody => endless(&chunked_head, &format!("10000\r\n{spaces}\r\n"), Duration::ZERO),
            Self::AnnouncedTerabyte => {
                endless(&format!("{OK}content-length: 1099511627776\r\n\r\n"), &spaces, Duration::ZERO)
            }
            Self::TricklingBody => endless(&chunked_head, "1\r\n \r\n", Duration::from_millis(50)),
            Self::TricklingHeaders => endless(OK, "x-more: and more\r\n", Duration::from_millis(5)),
            Self::HeaderFlood => {
                let header = "x-more: and more, as fast as they are read, until the client stops reading\r\n";
                endless(OK, header, Duration::ZERO)
            }
            Self::TruncatedBody => finite(format!("{OK}content-length: 100000\r\n\r\n{{\"ConsumedCapacity\":")),
            Self::Redirect(target) => {
                finite(format!("HTTP/1.1 307 -\r\nlocation: http://{target}/\r\ncontent-length: 0\r\n\r\n"))
            }
            Self::ZipBomb => {
                // A gzip header, followed by a block that repeats zeros.
                let body = [b"\x1f\x8b\x08\0\0\0\0\0\0\x03".as_slice(), &[0xed, 0xc1, 0x01], &[0; 32 * 1024]].concat();
                let head = format!("{OK}content-encoding: gzip\r\ncontent-length: {}\r\n\r\n", body.len());
                finite([head.into(), body].concat())
            }
            Self::HangUp => finite(""),
        }
    }
}

fn finite(bytes: impl Into<Vec<u8>>) -> BoxStream<'static, Vec<u8>> {
    stream::iter([bytes.into()]).boxed()
}

/// Yields `head`, and then repeats `piece` forever, each time after `pause`.
fn endless(head: &str, piece: &str, pause: Duration) -> BoxStream<'static, Vec<u8>> {
    let pieces = stream::repeat(piece.as_bytes().to_vec()).then(move |piece| async move {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        piece
    });
    finite(head).chain(pieces).boxed()
}

/// Counts the bytes that the server takes from `pieces`, and keeps the highest count of any response in `most_bytes`.
fn counted(pieces: impl Stream<Item = Vec<u8>>, most_bytes: Arc<AtomicU64>) -> impl Stream<Item = Vec<u8>> {
    let mut sent = 0;
    pieces.inspect(move |piece| {
        sent += piece.len() as u64;
        most_bytes.fetch_max(sent, Ordering::SeqCst);
    })
}

/// A server that responds as DynamoDB does, until a test makes it misbehave.
struct Store {
    server: Server,
    misbehaviour: Arc<Mutex<Option<Misbehaviour>>>,
    /// The most bytes that the server has sent of one invalid response.
    most_bytes_sent: Arc<AtomicU64>,
}

impl Store {
    fn start() -> Self {
        let engine = Embedded::in_memory().unwrap();
        let misbehaviour = Arc::<Mutex<Option<Misbehaviour>>>::default();
        let most_bytes_sent = Arc::<AtomicU64>::default();

        let server = Server::with_handler({
            let misbehaviour = Arc::clone(&misbehaviour);
            let most_bytes_sent = Arc::clone(&most_bytes_sent);
            move |request| match *misbehaviour.lock().unwrap() {
                None => request.dispatch(engine.clone()).boxed(),
                Some(misbehaviour) => {
                    let bytes = counted(misbehaviour.bytes(), Arc::clone(&most_bytes_sent));
                    async { Response::raw(bytes) }.boxed()
                }
            }
        });
        Self { server, misbehaviour, most_bytes_sent }
    }

    fn misbehave(&self, misbehaviour: Misbehaviour) {
        *self.misbehaviour.lock().unwrap() = Some(misbehaviour);
    }

    fn recover(&self) {
        *self.misbehaviour.lock().unwrap() = None;
    }

    fn served_requests(&self) -> usize {
        self.server.calls_since(0).iter().filter(|call| call.served.is_some()).count()
    }
}

async fn lead(store: &Store) -> (Elector, Leadership) {
    let locks = http_client_builder(&store.server.url()).create_table().build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    (elector, leadership)
}

/// Lets the store of a leader misbehave. Checks that the leader stops in time and reports the error, and that the
/// elector leads again after the store has recovered. Returns the most bytes that the server sent of one response.
fn check_that_leader_stops_and_recovers(misbehaviour: Misbehaviour) -> u64 {
    let _case = case!(misbehaviour);
    let _descriptors = block_on(crate::reserve_descriptors(22));
    let store = Store::start();
    let validity = Timing::aggressive().validity();

    Runtime::new().unwrap().block_on(async {
        let (elector, leadership) = lead(&store).await;

        store.misbehave(misbehaviour);
        let changed_at = instant();
        while leadership.cancelled().now_or_never().is_none() {
            // The time is read before the check, so a slow machine cannot make the test fail. On such a machine the
            // cancellation token may fire late, but `is_valid` reads the clock itself.
            let elapsed = changed_at.elapsed();
            assert_in_range("the time without a cancellation", elapsed, ..validity * 3);
            if leadership.is_valid() {
                assert_in_range("the time for which the leadership stayed valid", elapsed, ..=validity);
            }
            sleep(Duration::from_millis(5)).await;
        }

        assert_eq!(leadership.end_reason(), Some(EndReason::Deadline));
        let last_error = elector.status().latest().last_error.clone().unwrap();
        assert_eq!(last_error.kind, ErrorKind::Unavailable, "{last_error:?}");
        assert!(last_error.message.len() < 300, "the message must stay short: {last_error:?}");
        drop(leadership);

        store.recover();
        let campaign = timeout(Duration::from_secs(30), elector.campaign()).await;
        let next_term = campaign.expect("the elector must lead again").unwrap();
        assert_valid(&next_term);
        assert_in_range("the next fencing token", next_term.fencing_token(), 2..);
        store.most_bytes_sent.load(Ordering::SeqCst)
    })
}

#[test]
fn endless_response_is_read_up_to_limit() {
    let bytes_sent = check_that_leader_stops_and_recovers(Misbehaviour::EndlessBody);

    // The lower bound shows that the limit ended the response, and not a timeout.
    assert_in_range("the bytes of one response", bytes_sent, RESPONSE_LIMIT / 2 + 1..=RESPONSE_LIMIT + SOCKET_BUFFERS);
}

#[test]
fn response_announcing_a_terabyte_is_not_read() {
    let bytes_sent = check_that_leader_stops_and_recovers(Misbehaviour::AnnouncedTerabyte);

    assert_in_range("the bytes of one response", bytes_sent, ..=SOCKET_BUFFERS);
}

#[test]
fn trickling_responses_and_endless_headers_time_out() {
    check_that_leader_stops_and_recovers(Misbehaviour::TricklingBody);
    check_that_leader_stops_and_recovers(Misbehaviour::TricklingHeaders);
}

#[test]
fn header_flood_is_read_up_to_limit() {
    let bytes_sent = check_that_leader_stops_and_recovers(Misbehaviour::HeaderFlood);

    assert_in_range("the bytes of one response", bytes_sent, ..=SOCKET_BUFFERS);
}

#[test]
fn garbage_and_truncated_responses_are_rejected() {
    std::thread::scope(|threads| {
        for misbehaviour in
            [Misbehaviour::NotHttp, Misbehaviour::TruncatedBody, Misbehaviour::ZipBomb, Misbehaviour::HangUp]
        {
            threads.spawn(move || check_that_leader_stops_and_recovers(misbehaviour));
        }
    });
}

/// Requests contain a signature and the key of a lock, so they must not follow a redirect.
#[test]
fn redirects_are_not_followed() {
    let target = Store::start();

    check_that_leader_stops_and_recovers(Misbehaviour::Redirect(target.server.address));

    assert_eq!(target.served_requests(), 0, "the client has followed the redirect");
}

/// The user's runtime is dropped while it acquires a lock and the store's response never ends. Nothing panics, and the
/// unfinished acquisition blocks no other client.
#[test]
fn runtime_dropped_during_request_blocks_no_lock() {
    let store = Store::start();
    let url = store.server.url();
    let other_runtime = Runtime::new().unwrap();
    let other_client = other_runtime.block_on(http_client_builder(&url).create_table().build()).unwrap();
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(http_client_builder(&url).build()).unwrap();

    store.misbehave(Misbehaviour::TricklingBody);
    let requests_before = store.served_requests();
    let acquisition = runtime.spawn({
        let client = client.clone();
        async move { client.acquire("job").await }
    });
    while store.served_requests() == requests_before {
        std::thread::sleep(Duration::from_millis(5));
    }
    drop(runtime);
    let join_error = block_on(acquisition).unwrap_err();
    assert!(join_error.is_cancelled(), "{join_error}");

    store.recover();
    let acquired =
        other_runtime.block_on(async { timeout(Duration::from_secs(20), other_client.acquire("job")).await });
    let lock = acquired.expect("the lock is blocked").unwrap();
    assert_valid(&lock);

    // `client` still works without the runtime that built it, because it has its own background thread.
    let record = other_runtime.block_on(client.get("job")).unwrap().unwrap();
    assert_eq!(record.owner(), other_client.owner());
}
