//! The network between the clients of one port and the store, with its latency and its faults.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_rustls::server::TlsStream;

use super::http::{Request, Response, tls};
use super::http2;
use super::log::Log;
use crate::clock::now;

/// The first byte that a client of TLS sends.
const TLS_HANDSHAKE: u8 = 22;
/// The length of the listener's queue. Some tests open hundreds of connections at once.
pub(super) const BACKLOG: u32 = 1_024;
/// With [`Faults::trickles`], the network sends this many bytes at a time, and then waits for [`TRICKLE_PAUSE`].
const TRICKLE_BYTES: usize = 100;
const TRICKLE_PAUSE: Duration = Duration::from_millis(10);

/// The latency of a network without faults. The default is no latency.
#[derive(Debug, Clone, Copy, Default)]
pub struct Distance {
    /// Requests and responses each take half of this time.
    pub round_trip: Duration,
    /// Whether a new connection takes one round trip for the TCP handshake, and another for the TLS handshake.
    pub delays_handshakes: bool,
}

/// The faults of one port. The default is no faults. When a message is lost, its connection stays open, as it would
/// behind a firewall that drops packets. All timestamps come from [`now`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Faults {
    /// The share of requests that are lost: never applied, never answered.
    pub request_loss: f64,
    /// The share of responses that are lost: the request is applied, but never answered.
    pub response_loss: f64,
    /// Whether all requests and responses are lost. Connections are still accepted.
    pub cut: bool,
    /// Connections that were opened before this timestamp lose all requests and responses.
    pub dead_before: u64,
    /// Connections that were opened before this timestamp are closed.
    pub closed_before: u64,
    /// Makes the connections that [`Errors`] selects respond to each request with an error, without applying it.
    pub errors: Option<Errors>,
    pub resets: Resets,
    pub new_connections: NewConnections,
    pub request_delay: Duration,
    pub response_delay: Duration,
    /// Whether requests and responses move at only 100 bytes per 10 ms.
    pub trickles: bool,
}

/// The error that a failing connection gives to each request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Errors {
    /// Connections that were opened before this timestamp from [`now`] fail. `u64::MAX` makes all connections fail.
    pub opened_before: u64,
    pub status: u16,
    pub code: &'static str,
}

/// When connections are reset. All timestamps come from [`now`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Resets {
    #[default]
    Never,
    /// Open connections are reset immediately, and new connections as soon as they are opened.
    AtOnce,
    /// Each connection is reset at a random moment within this time.
    Within(Duration),
    /// Each request resets its connection: half of the requests before they are applied, and the others afterwards.
    InRequests,
    /// Connections that were opened before this timestamp are reset immediately.
    OpenedBefore(u64),
    /// Connections that were opened before this timestamp are reset at their next request. A NAT gateway does that to
    /// connections that it no longer tracks.
    OnUseIfOpenedBefore(u64),
}

/// What happens when a client connects. Open connections are not affected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NewConnections {
    #[default]
    Work,
    /// The port does not listen.
    AreRefused,
    /// The server accepts the connection and never sends a byte, so a TLS handshake does not finish.
    Hang,
}

pub(super) type Handler = Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The version of HTTP that a port speaks over TLS. Without TLS, each port speaks HTTP/1.1.
#[derive(Debug, Clone, Copy)]
pub(super) enum Protocol {
    Http1,
    Http2,
}

pub(super) struct Network {
    client: usize,
    distance: Distance,
    protocol: Protocol,
    handler: Handler,
    log: Log,
    faults: watch::Sender<Faults>,
    pub(super) accepted_connections: AtomicUsize,
    pub(super) open_connections: AtomicUsize,
}

/// Why a request got no response.
enum Failure {
    Lost,
    Reset,
}

/// How a connection ends.
#[derive(PartialEq, Eq)]
enum End {
    Close,
    Reset,
}

impl Faults {
    /// Whether a connection that was opened at this time loses all requests and responses.
    fn silences(&self, opened: u64) -> bool {
        self.cut || opened < self.dead_before
    }
}

/// Binds an address without listening. Sets `SO_REUSEADDR`, because connections that an earlier listener has accepted
/// on that address may still be open.
pub(super) fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Binds the address of a listener that has just been closed.
async fn bind_again(address: SocketAddr) -> TcpSocket {
    loop {
        match bind(address) {
            Ok(socket) => return socket,
            // The address may still be in use, because a child that another test has just forked holds a copy of the
            // listener until it calls `exec`.
            Err(_) => sleep(Duration::from_millis(1)).await,
        }
    }
}

/// Keeps a connection open without responding, until the client closes the connection.
async fn discard_input(stream: &mut (impl AsyncRead + Unpin + Send)) -> io::Result<()> {
    tokio::io::copy(stream, &mut tokio::io::sink()).await?;
    Ok(())
}

impl Network {
    pub(super) fn new(client: usize, distance: Distance, protocol: Protocol, handler: Handler, log: Log) -> Self {
        Self {
            client,
            distance,
            protocol,
            handler,
            log,
            faults: watch::Sender::default(),
            accepted_connections: AtomicUsize::new(0),
            open_connections: AtomicUsize::new(0),
        }
    }

    pub(super) fn set_faults(&self, faults: Faults) {
        self.faults.send_replace(faults);
    }

    fn faults(&self) -> Faults {
        *self.faults.borrow()
    }

    /// Accepts connections, and closes the listener for as long as the faults refuse them.
    pub(super) async fn listen(self: Arc<Self>, mut listener: TcpListener) {
        let address = listener.local_addr().unwrap();
        let mut changes = self.faults.subscribe();
        let refuses = |faults: &Faults| faults.new_connections == NewConnections::AreRefused;

        loop {
            tokio::select! { biased;
                _ = changes.wait_for(refuses) => {}
                () = self.accept(&listener) => {}
            }

            drop(listener);
            let socket = bind_again(address).await;

            changes.wait_for(|faults| !refuses(faults)).await.unwrap();
            listener = socket.listen(BACKLOG).unwrap();
        }
    }

    async fn accept(self: &Arc<Self>, listener: &TcpListener) {
        loop {
            // A client may disconnect before its connection is accepted.
            let Ok((mut stream, _)) = listener.accept().await else { continue };
            self.accepted_connections.fetch_add(1, Ordering::Relaxed);
            self.open_connections.fetch_add(1, Ordering::Relaxed);

            let network = Arc::clone(self);
            let opened = now();
            tokio::spawn(async move {
                let end = tokio::select! { biased;
                    end = network.interruption(opened) => end,
                    // A client may disconnect at any time.
                    end = network.connect(&mut stream, opened) => end.unwrap_or(End::Close),
                };

                if end == End::Reset {
                    // Closing a socket whose linger time is zero sends a reset.
                    let _ = stream.set_zero_linger();
                }
                network.open_connections.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }

    /// Waits until a fault ends the connection, whether the connection is idle or has a request in flight.
    async fn interruption(&self, opened: u64) -> End {
        let mut changes = self.faults.subscribe();
        loop {
            let faults = *changes.borrow_and_update();
            if opened < faults.closed_before {
                return End::Close;
            }

            match faults.resets {
                Resets::AtOnce => return End::Reset,
                Resets::OpenedBefore(time) if opened < time => return End::Reset,
                Resets::Within(time) => tokio::select! {
                    () = sleep(time.mul_f64(fastrand::f64())) => return End::Reset,
                    _ = changes.changed() => {}
                },
                Resets::Never | Resets::InRequests | Resets::OpenedBefore(_) | Resets::OnUseIfOpenedBefore(_) => {
                    changes.changed().await.unwrap();
                }
            }
        }
    }

    /// Serves a new connection with HTTP or HTTPS, depending on the client's first byte.
    async fn connect(self: &Arc<Self>, stream: &mut TcpStream, opened: u64) -> io::Result<End> {
        if self.faults().new_connections == NewConnections::Hang {
            discard_input(stream).await?;
            return Ok(End::Close);
        }

        stream.set_nodelay(true)?;
        self.delay_handshake().await;

        let mut first_byte = [0];
        stream.peek(&mut first_byte).await?;
        if first_byte != [TLS_HANDSHAKE] {
            return self.serve(stream, opened).await;
        }

        self.delay_handshake().await;
        match self.protocol {
            Protocol::Http1 => self.serve(tls().accept(stream).await?, opened).await,
            Protocol::Http2 => self.serve_http2(http2::tls().accept(stream).await?, opened).await,
        }
    }

    async fn delay_handshake(&self) {
        if self.distance.delays_handshakes {
            sleep(self.distance.round_trip).await;
        }
    }

    async fn serve(
        self: &Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send,
        opened: u64,
    ) -> io::Result<End> {
        let mut stream = BufReader::new(stream);
        while let Some(request) = Request::read(&mut stream).await? {
            // The delivery has its own task, so that a sent request is applied even if its connection ends meanwhile.
            let delivery = tokio::spawn(Arc::clone(self).deliver(request, opened));
            let mut response = match delivery.await? {
                Ok(response) => response,
                Err(Failure::Reset) => return Ok(End::Reset),
                Err(Failure::Lost) => {
                    discard_input(&mut stream).await?;
                    break;
                }
            };

            if let Some(mut pieces) = response.raw.take() {
                while let Some(piece) = pieces.next().await {
                    self.send(&mut stream, &piece).await?;
                }
                break;
            }
            self.send(&mut stream, &response.bytes()).await?;
        }
        Ok(End::Close)
    }

    async fn serve_http2(self: &Arc<Self>, stream: TlsStream<&mut TcpStream>, opened: u64) -> io::Result<End> {
        let network = Arc::clone(self);
        let respond = move |request| {
            // The delivery has its own task, so that a sent request is applied even if the client cancels it.
            let delivery = tokio::spawn(Arc::clone(&network).deliver(request, opened));
            async move {
                match delivery.await? {
                    Ok(response) => Ok(response),
                    Err(Failure::Reset) => Err(io::ErrorKind::ConnectionReset.into()),
                    Err(Failure::Lost) => std::future::pending().await,
                }
            }
        };

        http2::serve(stream, respond).await?;
        Ok(End::Close)
    }

    async fn send(&self, to: &mut (impl AsyncWrite + Unpin + Send), bytes: &[u8]) -> io::Result<()> {
        if !self.faults().trickles {
            to.write_all(bytes).await?;
            return to.flush().await;
        }

        for piece in bytes.chunks(TRICKLE_BYTES) {
            to.write_all(piece).await?;
            to.flush().await?;
            sleep(TRICKLE_PAUSE).await;
        }
        Ok(())
    }

    /// Carries a request to the handler and the response back, and applies the faults in both directions.
    async fn deliver(self: Arc<Self>, mut request: Request, opened: u64) -> Result<Response, Failure> {
        request.connection_opened = opened;
        let one_way = self.distance.round_trip / 2;
        let call = self.log.arrived(self.client, request.operation().unwrap_or_default(), &request.json, now());

        // The request travels to the store.
        let faults = self.faults();
        if faults.silences(opened) || fastrand::f64() < faults.request_loss {
            return Err(Failure::Lost);
        }
        if faults.resets == Resets::InRequests && fastrand::bool() {
            return Err(Failure::Reset);
        }
        if matches!(faults.resets, Resets::OnUseIfOpenedBefore(time) if opened < time) {
            return Err(Failure::Reset);
        }
        let mut delay = one_way + faults.request_delay;
        if faults.trickles {
            delay += TRICKLE_PAUSE * u32::try_from(request.size / TRICKLE_BYTES).unwrap();
        }
        sleep(delay).await;

        let response = match faults.errors {
            Some(Errors { opened_before, status, code }) if opened < opened_before => Response::error(status, code),
            Some(_) | None => (self.handler)(request).await,
        };
        self.log.served(call, response.status, &response.body, now());

        // The response travels back. The test may have changed the faults meanwhile.
        let faults = self.faults();
        if faults.silences(opened) || fastrand::f64() < faults.response_loss {
            return Err(Failure::Lost);
        }
        if faults.resets == Resets::InRequests {
            return Err(Failure::Reset);
        }
        sleep(one_way + faults.response_delay).await;
        if self.faults().silences(opened) {
            return Err(Failure::Lost);
        }

        self.log.answered(call, now());
        Ok(response)
    }
}
