//! Tests that each fault has its documented effect. No assertion has an upper bound on time, so a busy host fails
//! no test.

use std::io::{self, ErrorKind};
use std::time::Duration;

use dynamo_elector::LockClient;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::*;
use crate::checks::{assert_in_range, case};
use crate::clock::{instant, now};
use crate::sdk::client;

const ROUND_TRIP: Duration = Duration::from_millis(40);
const FAR: Distance = Distance { round_trip: ROUND_TRIP, delays_handshakes: false };
const RESPONSE_BODY: &str = "the end";

/// What the store does with a write that gets no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Applied,
    NotApplied,
}

/// Starts a server with these faults, whose handler responds to every request with success.
fn server(faults: Faults) -> Server {
    let server = Server::with_handler(async |_| Response::new(200, RESPONSE_BODY)).open_port(FAR);
    server.set_faults(faults);
    server
}

async fn connect(server: &Server) -> TcpStream {
    TcpStream::connect(server.address).await.unwrap()
}

/// Sends a write of more than 1,000 bytes, which takes at least 100 ms if the network trickles.
async fn send(stream: &mut TcpStream) -> io::Result<()> {
    let body = json!({ "Item": { "key": { "S": "job" }, "data": { "S": "x".repeat(1_000) } } }).to_string();
    let head = format!("POST / HTTP/1.1\r\nX-Amz-Target: DynamoDB_20120810.PutItem\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await
}

/// Sends a write, and reads its whole response.
async fn write(stream: &mut TcpStream) -> Result<(), ErrorKind> {
    send(stream).await.map_err(|error| error.kind())?;

    let mut response = Vec::new();
    while !response.ends_with(RESPONSE_BODY.as_bytes()) {
        response.push(stream.read_u8().await.map_err(|error| error.kind())?);
    }
    Ok(())
}

async fn write_on_new_connection(server: &Server) -> Result<(), ErrorKind> {
    let mut stream = connect(server).await;
    write(&mut stream).await
}

/// Waits until `is_reached` is true of a request that arrived at or after `from`.
async fn wait_for_call(server: &Server, from: u64, is_reached: impl Fn(&Call) -> bool + Send + Sync) {
    let reached = async {
        while !server.calls_since(from).iter().any(&is_reached) {
            sleep(ROUND_TRIP / 4).await;
        }
    };
    timeout(Duration::from_secs(60), reached).await.expect("no request reached the expected state");
}

/// Sends a write whose connection must stay open and silent, and checks whether the store applied the write.
async fn assert_unanswered(server: &Server, stream: &mut TcpStream, expected: Outcome) {
    let is_applied = expected == Outcome::Applied;
    let start = now();
    send(stream).await.unwrap();
    wait_for_call(server, start, |call| call.applied == is_applied).await;

    let read = timeout(ROUND_TRIP * 5, stream.read_u8()).await;
    assert!(read.is_err(), "the connection should be silent, but a read returned {read:?}");

    let call = &server.calls_since(start)[0];
    assert_eq!(call.applied, is_applied, "{call:?}");
    assert_eq!(call.answered, None);
}

#[tokio::test]
async fn ports_share_the_engine_and_log_their_own_requests() {
    let near = Server::start();
    let far = near.open_port(FAR);
    let holder = LockClient::builder(&client(&near.url()), "locks").create_table().build().await.unwrap();
    let reader = LockClient::builder(&client(&far.url()), "locks").build().await.unwrap();
    let _lock = holder.acquire("job").await.unwrap();

    let start = now();
    let record = reader.get("job").await.unwrap().unwrap();
    assert_eq!(record.owner(), holder.owner());

    let calls = far.calls_since(start);
    let [read] = &calls[..] else { panic!("expected one request, but found {calls:?}") };
    assert_eq!(read.operation, "GetItem");
    assert_eq!(read.key, "job");
    assert!(!read.applied, "{read:?}");

    let served = read.served.unwrap();
    let answered = read.answered.unwrap();
    let one_way = ROUND_TRIP / 2;
    assert_in_range("the request's latency", Duration::from_nanos(served - read.arrived), one_way..);
    assert_in_range("the response's latency", Duration::from_nanos(answered - served), one_way..);

    assert_eq!(far.log().writes_applied("job")[0].client, near.client);
    let later_calls = far.calls_since(answered + 1);
    assert!(later_calls.is_empty(), "{later_calls:?}");
}

#[tokio::test]
async fn lost_request_is_not_applied_but_one_with_a_lost_response_is() {
    let server = server(Faults::default());

    for (faults, outcome) in [
        (Faults { request_loss: 1.0, ..Faults::default() }, Outcome::NotApplied),
        (Faults { response_loss: 1.0, ..Faults::default() }, Outcome::Applied),
        (Faults { cut: true, ..Faults::default() }, Outcome::NotApplied),
    ] {
        let _case = case!(faults);
        server.set_faults(faults);
        let mut stream = connect(&server).await;
        assert_unanswered(&server, &mut stream, outcome).await;
    }

    server.set_faults(Faults::default());
    assert_eq!(write_on_new_connection(&server).await, Ok(()));
}

#[tokio::test]
async fn old_connections_die_or_close_and_new_ones_work() {
    let server = server(Faults::default());
    let mut dead = connect(&server).await;
    let mut closed = connect(&server).await;
    assert_eq!(write(&mut dead).await, Ok(()));
    assert_eq!(write(&mut closed).await, Ok(()));

    server.set_faults(Faults { dead_before: now(), ..Faults::default() });
    assert_unanswered(&server, &mut dead, Outcome::NotApplied).await;
    assert_eq!(write_on_new_connection(&server).await, Ok(()));

    server.set_faults(Faults { closed_before: now(), ..Faults::default() });
    assert_eq!(closed.read_u8().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert_eq!(write_on_new_connection(&server).await, Ok(()));
}

#[tokio::test]
async fn idle_connections_are_reset() {
    for resets in [Resets::AtOnce, Resets::Within(ROUND_TRIP)] {
        let _case = case!(resets);
        let server = server(Faults::default());
        let mut stream = connect(&server).await;
        assert_eq!(write(&mut stream).await, Ok(()));

        server.set_faults(Faults { resets, ..Faults::default() });

        assert_eq!(stream.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}

#[tokio::test]
async fn resets_hit_requests_before_and_after_they_are_applied() {
    const WRITES: usize = 50;
    let server = server(Faults { resets: Resets::InRequests, ..Faults::default() });

    let writes = (0..WRITES).map(|_| write_on_new_connection(&server));
    let results = futures::future::join_all(writes).await;

    assert_eq!(results, [Err(ErrorKind::ConnectionReset); WRITES]);
    assert_in_range("the number of applied writes", server.log().writes_applied("job").len(), 1..WRITES);
}

#[tokio::test]
async fn request_is_applied_after_its_connection_was_reset() {
    let server = server(Faults { request_delay: ROUND_TRIP * 5, ..Faults::default() });
    let mut stream = connect(&server).await;
    send(&mut stream).await.unwrap();
    wait_for_call(&server, 0, |_| true).await;

    server.set_faults(Faults { resets: Resets::AtOnce, ..Faults::default() });

    assert_eq!(stream.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    wait_for_call(&server, 0, |call| call.applied).await;
}

#[tokio::test]
async fn delays_add_to_the_round_trip() {
    let delay = Duration::from_millis(100);
    for faults in [
        Faults { request_delay: delay, ..Faults::default() },
        Faults { response_delay: delay, ..Faults::default() },
        Faults { trickles: true, ..Faults::default() },
    ] {
        let _case = case!(faults);
        let server = server(faults);

        let start = instant();
        assert_eq!(write_on_new_connection(&server).await, Ok(()));

        assert_in_range("the write's duration", start.elapsed(), ROUND_TRIP + delay..);
    }
}

#[tokio::test]
async fn new_connection_takes_another_round_trip() {
    let server = server(Faults::default()).open_port(Distance { delays_handshakes: true, ..FAR });

    let start = instant();
    assert_eq!(write_on_new_connection(&server).await, Ok(()));

    assert_in_range("the write's duration", start.elapsed(), ROUND_TRIP * 2..);
}

#[tokio::test]
async fn raw_response_is_sent_as_it_is_and_ends_the_connection() {
    let pieces = || futures::stream::iter([b"not ".to_vec(), b"HTTP".to_vec()]);
    let server = Server::with_handler(move |_| async move { Response::raw(pieces()) });
    let mut stream = connect(&server).await;

    send(&mut stream).await.unwrap();
    let mut received = String::new();
    stream.read_to_string(&mut received).await.unwrap();

    assert_eq!(received, "not HTTP");
}
