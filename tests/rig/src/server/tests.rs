//! Each fault does what it says. No assertion has an upper bound on time, so a busy machine fails none.

use std::io::{self, ErrorKind};
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::*;
use crate::clock::{instant, now};

const ROUND_TRIP: Duration = Duration::from_millis(40);
const FAR: Distance = Distance { round_trip: ROUND_TRIP, delays_handshakes: false };
const BODY: &str = "the end";

/// A port of a store that applies every request.
fn server(faults: Faults) -> Server {
    let server = Server::with_handler(async |_| Response::new(200, BODY)).open_port(FAR);
    server.set_faults(faults);
    server
}

async fn connect(server: &Server) -> TcpStream {
    TcpStream::connect(server.address).await.unwrap()
}

async fn send(stream: &mut TcpStream) -> io::Result<()> {
    let body = json!({ "Item": { "key": { "S": "job" }, "data": { "S": "x".repeat(1_000) } } }).to_string();
    let head = format!("POST / HTTP/1.1\r\nX-Amz-Target: DynamoDB_20120810.PutItem\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await
}

/// Sends a write, and reads its whole response.
async fn write(stream: &mut TcpStream) -> Result<(), ErrorKind> {
    send(stream).await.map_err(|error| error.kind())?;
    let mut response = Vec::new();
    while !response.ends_with(BODY.as_bytes()) {
        response.push(stream.read_u8().await.map_err(|error| error.kind())?);
    }
    Ok(())
}

async fn wait_for_call(server: &Server, from: u64, is_reached: impl Fn(&Call) -> bool + Send + Sync) {
    let reached = async {
        while !server.calls_since(from).iter().any(&is_reached) {
            sleep(ROUND_TRIP / 4).await;
        }
    };
    timeout(Duration::from_secs(60), reached).await.expect("the request gets that far");
}

/// Sends a write whose connection must stay open and silent, and checks whether it was applied.
async fn assert_unanswered(server: &Server, stream: &mut TcpStream, is_applied: bool) {
    let start = now();
    send(stream).await.unwrap();
    wait_for_call(server, start, |call| call.applied == is_applied).await;
    assert!(timeout(ROUND_TRIP * 5, stream.read_u8()).await.is_err(), "the connection is not silent");
    let call = &server.calls_since(start)[0];
    assert_eq!((call.applied, call.answered), (is_applied, None));
}

#[tokio::test]
async fn ports_share_the_engine_and_log_their_own_requests() {
    let one = Server::start();
    let other = one.open_port(FAR);
    let table = |server: &Server| dynamo_elector::LockClient::builder(&crate::sdk::client(&server.url()), "locks");
    let (mine, theirs) = (table(&one).create_table().build().await.unwrap(), table(&other).build().await.unwrap());
    let _lock = mine.acquire("job").await.unwrap();
    let start = now();
    assert_eq!(theirs.get("job").await.unwrap().unwrap().owner(), mine.owner());
    let [call] = &other.calls_since(start)[..] else { panic!("one read") };
    assert_eq!((call.operation.as_str(), call.key.as_str(), call.applied), ("GetItem", "job", false));
    let (served, answered) = (call.served.unwrap(), call.answered.unwrap());
    assert!(served - call.arrived >= 20_000_000 && answered - served >= 20_000_000, "served in the middle: {call:?}");
    assert_eq!(other.log().writes_applied("job")[0].client, one.client);
    assert!(other.calls_since(answered + 1).is_empty());
}

#[tokio::test]
async fn lost_request_is_not_applied_but_one_with_a_lost_response_is() {
    let server = server(Faults::default());
    for (faults, is_applied) in [
        (Faults { request_loss: 1.0, ..Faults::default() }, false),
        (Faults { response_loss: 1.0, ..Faults::default() }, true),
        (Faults { cut: true, ..Faults::default() }, false),
    ] {
        server.set_faults(faults);
        assert_unanswered(&server, &mut connect(&server).await, is_applied).await;
    }
    server.set_faults(Faults::default());
    assert_eq!(write(&mut connect(&server).await).await, Ok(()));
}

#[tokio::test]
async fn old_connections_die_or_close_and_new_ones_work() {
    let server = server(Faults::default());
    let (mut dead, mut closed) = (connect(&server).await, connect(&server).await);
    assert_eq!((write(&mut dead).await, write(&mut closed).await), (Ok(()), Ok(())));
    server.set_faults(Faults { dead_before: now(), ..Faults::default() });
    assert_unanswered(&server, &mut dead, false).await;
    assert_eq!(write(&mut connect(&server).await).await, Ok(()));
    server.set_faults(Faults { closed_before: now(), ..Faults::default() });
    assert_eq!(closed.read_u8().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert_eq!(write(&mut connect(&server).await).await, Ok(()));
}

#[tokio::test]
async fn idle_connections_are_reset() {
    for resets in [Resets::AtOnce, Resets::Within(ROUND_TRIP)] {
        let server = server(Faults::default());
        let mut stream = connect(&server).await;
        assert_eq!(write(&mut stream).await, Ok(()));
        server.set_faults(Faults { resets, ..Faults::default() });
        assert_eq!(stream.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset, "{resets:?}");
    }
}

#[tokio::test]
async fn resets_hit_requests_before_and_after_they_are_applied() {
    let server = server(Faults { resets: Resets::InRequests, ..Faults::default() });
    let writes = (0..50).map(|_| async { write(&mut connect(&server).await).await });
    assert_eq!(futures::future::join_all(writes).await, [Err(ErrorKind::ConnectionReset); 50]);
    let applied = server.log().writes_applied("job").len();
    assert!((1..50).contains(&applied), "{applied} of 50");
}

#[tokio::test]
async fn request_is_applied_after_its_connection_was_reset() {
    let server = server(Faults { request_delay: ROUND_TRIP * 5, ..Faults::default() });
    let mut stream = connect(&server).await;
    send(&mut stream).await.unwrap();
    wait_for_call(&server, 0, |_| true).await;
    server.set_faults(Faults { resets: Resets::AtOnce, ..Faults::default() });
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
        let (server, start) = (server(faults), instant());
        assert_eq!(write(&mut connect(&server).await).await, Ok(()));
        assert!(start.elapsed() >= ROUND_TRIP + delay, "{faults:?}");
    }
}

#[tokio::test]
async fn new_connection_takes_another_round_trip() {
    let (server, start) = (server(Faults::default()).open_port(Distance { delays_handshakes: true, ..FAR }), instant());
    assert_eq!(write(&mut connect(&server).await).await, Ok(()));
    assert!(start.elapsed() >= ROUND_TRIP * 2);
}

#[tokio::test]
async fn raw_response_is_sent_as_it_is_and_ends_the_connection() {
    let pieces = || futures::stream::iter([b"not ".to_vec(), b"HTTP".to_vec()]);
    let server = Server::with_handler(move |_| async move { Response::raw(pieces()) });
    let (mut stream, mut received) = (connect(&server).await, String::new());
    send(&mut stream).await.unwrap();
    stream.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "not HTTP");
}
