//! The network of one replica: a proxy that cuts, loses, delays and resets connections.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// How the network treats open and new connections at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Passes,
    /// Connections are reset, and new ones as soon as they are opened.
    Cut,
    /// Requests are lost.
    LosesRequests,
    /// Requests arrive, and responses are lost.
    LosesResponses,
    /// Requests and responses are lost, and connections stay open.
    HalfOpen,
    /// Data is delayed in both directions. With `trickles` it also arrives in pieces of 100 bytes.
    Slow {
        delay: Duration,
        trickles: bool,
    },
    /// Each connection is reset within 300 ms.
    ResetStorm,
    /// Each connection is reset during a request, or before its response.
    ResetsRequests,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

/// Both ends of the connection get a reset.
struct Reset;

pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    mode: watch::Sender<Mode>,
}

impl Proxy {
    pub(crate) async fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (mode, current_mode) = watch::channel(Mode::Passes);
        tokio::spawn(async move {
            loop {
                // A client may disconnect before it is accepted.
                let Ok((client, _)) = listener.accept().await else { continue };
                tokio::spawn(connect(client, upstream, current_mode.clone()));
            }
        });
        Self { address, mode }
    }

    pub(crate) fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }
}

async fn connect(mut client: TcpStream, upstream: SocketAddr, mut mode: watch::Receiver<Mode>) {
    let now = *mode.borrow();
    let server = if now == Mode::Cut { None } else { TcpStream::connect(upstream).await.ok() };
    let Some(mut server) = server else {
        let _ = client.set_zero_linger();
        return;
    };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let reset = {
        let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
        let requests = pump(from_client, to_server, Direction::Request, mode.clone());
        let responses = pump(from_server, to_client, Direction::Response, mode.clone());
        let mut cuts = mode.clone();
        tokio::select! {
            ends = async { tokio::try_join!(requests, responses) } => ends.is_err(),
            _ = cuts.wait_for(|mode| *mode == Mode::Cut) => true,
            () = wait_for_reset(&mut mode) => true,
        }
    };
    if reset {
        let _ = (client.set_zero_linger(), server.set_zero_linger());
    }
}

/// Returns at a random moment after `ResetStorm` has begun, unless that mode has ended before.
async fn wait_for_reset(mode: &mut watch::Receiver<Mode>) {
    loop {
        if mode.wait_for(|mode| *mode == Mode::ResetStorm).await.is_err() {
            return std::future::pending().await;
        }
        tokio::time::sleep(Duration::from_millis(fastrand::u64(0..300))).await;
        if *mode.borrow() == Mode::ResetStorm {
            return;
        }
    }
}

/// Forwards one direction of a connection. Data that was in flight when its sender disconnected still arrives, with its
/// delay.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    direction: Direction,
    mode: watch::Receiver<Mode>,
) -> Result<(), Reset> {
    let mut buffer = vec![0; 16 * 1024];
    let mut is_lossy = false;
    loop {
        let Ok(count @ 1..) = from.read(&mut buffer).await else {
            let _ = to.shutdown().await;
            return Ok(());
        };
        let (piece, mode) = (&buffer[..count], *mode.borrow());
        is_lossy |= match mode {
            Mode::LosesRequests => direction == Direction::Request,
            Mode::LosesResponses => direction == Direction::Response,
            Mode::HalfOpen => true,
            _ => false,
        };
        // After a gap, the rest of the data is useless to the receiver.
        if is_lossy {
            continue;
        }
        let sent = match mode {
            Mode::ResetsRequests if direction == Direction::Response => return Err(Reset),
            Mode::ResetsRequests if fastrand::bool() => {
                let _ = to.write_all(&piece[..count / 2]).await;
                return Err(Reset);
            }
            Mode::Slow { delay, trickles } => write_slowly(&mut to, piece, delay, trickles).await,
            _ => to.write_all(piece).await,
        };
        if sent.is_err() {
            return Ok(());
        }
    }
}

async fn write_slowly(
    to: &mut (impl AsyncWrite + Unpin),
    piece: &[u8],
    delay: Duration,
    trickles: bool,
) -> std::io::Result<()> {
    tokio::time::sleep(delay).await;
    if !trickles {
        return to.write_all(piece).await;
    }
    for part in piece.chunks(100) {
        to.write_all(part).await?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
