//! Parses the server's listen address, and accepts connections on a TCP or Unix socket.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use rustix::io::Errno;
use rustix::process::Pid;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream};

/// The address that the user has told the server to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ListenAddress {
    Tcp(SocketAddr),
    /// A port on all interfaces, for IPv4 and, if the machine supports it, for IPv6.
    AllInterfaces(u16),
    Unix(PathBuf),
}

impl FromStr for ListenAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("unix:") {
            Some("") => Err("the path of the socket is missing".to_owned()),
            Some(path) => Ok(Self::Unix(path.into())),
            None => Self::parse_tcp(&text.trim().to_lowercase()).ok_or_else(|| {
                "use a form such as localhost:4040, 10.0.0.7:4040, :4040 or unix:/run/x.sock".to_owned()
            }),
        }
    }
}

impl ListenAddress {
    fn parse_tcp(text: &str) -> Option<Self> {
        let text = text.trim_start_matches("http://").trim_end_matches('/');
        // A port without a colon means that port on localhost.
        let (host, port) = text.rsplit_once(':').unwrap_or(("localhost", text));
        Some(match host {
            "" => Self::AllInterfaces(port.parse().ok()?),
            "localhost" => Self::Tcp((Ipv4Addr::LOCALHOST, port.parse().ok()?).into()),
            _ => Self::Tcp(text.parse().ok()?),
        })
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "http://{address}"),
            Self::AllInterfaces(port) => write!(f, ":{port}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The client at the other end of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) enum Peer {
    /// A client on a TCP socket, whose user and process are unknown.
    Network,
    /// A process of this machine, on a Unix socket.
    Local {
        is_same_user: bool,
        /// The client's process ID, or `None` if the client is outside of the server's PID namespace.
        process: Option<Pid>,
    },
}

/// The TCP or Unix stream of an accepted connection.
pub(super) trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for S {}

#[derive(Debug)]
pub(super) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFileGuard),
    /// A Unix socket that accepts only processes of the same user.
    Private(UnixListener, SocketFileGuard),
}

/// Removes the file of a Unix socket when the listener is dropped.
#[derive(Debug)]
pub(super) struct SocketFileGuard(PathBuf);

impl Drop for SocketFileGuard {
    fn drop(&mut self) {
        // Errors are ignored, because the socket file may already have been removed or replaced.
        let _ = remove_socket(&self.0);
    }
}

impl Listener {
    pub(super) async fn bind(address: &ListenAddress) -> io::Result<Self> {
        match address {
            ListenAddress::Tcp(address) => TcpListener::bind(address).await.map(Self::Tcp),
            ListenAddress::AllInterfaces(port) => match bind_dual_stack(*port) {
                // The machine may not support IPv6, so fall back to IPv4.
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).await.map(Self::Tcp)
                }
                bound => bound.map(Self::Tcp),
            },
            ListenAddress::Unix(path) => {
                remove_stale_socket(path).await?;
                Ok(Self::Unix(UnixListener::bind(path)?, SocketFileGuard(path.clone())))
            }
        }
    }

    /// Binds a Unix socket with a random name, and returns that name too. On Linux the socket is in the abstract
    /// namespace, so it needs no writable folder, leaves no file after a kill, and is safe from cleaners of `/tmp`.
    pub(super) fn bind_private() -> io::Result<(Self, PathBuf)> {
        let name = format!("dynamo-elector-{}", uuid::Uuid::new_v4().simple());
        let path = if cfg!(target_os = "linux") {
            // The name is padded to the full length of a socket address, because some clients pad a shorter name with
            // zeros and would connect to a different socket.
            format!("\0{name:-<107}").into()
        } else {
            std::env::temp_dir().join(name)
        };

        let listener = Self::Private(UnixListener::bind(&path)?, SocketFileGuard(path.clone()));
        Ok((listener, path))
    }

    /// The scheme, host and port by which a process of this machine reaches the server. For a Unix socket the host is
    /// a placeholder, and the client must also know the socket's path.
    pub(super) fn origin(&self) -> io::Result<String> {
        let Self::Tcp(listener) = self else { return Ok("http://localhost".to_owned()) };

        let mut address = listener.local_addr()?;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Ok(ListenAddress::Tcp(address).to_string())
    }

    /// Whether this is a TCP socket that only this machine can reach.
    pub(super) fn is_loopback(&self) -> bool {
        let Self::Tcp(listener) = self else { return false };
        listener.local_addr().is_ok_and(|address| address.ip().to_canonical().is_loopback())
    }

    /// Waits for the next client that may connect. An error concerns the listener, and never a single client.
    pub(super) async fn accept(&self) -> io::Result<(Box<dyn PeerStream>, Peer)> {
        loop {
            match self.accept_one().await {
                Ok(Some(client)) => return Ok(client),
                Ok(None) => {}
                // The client has gone while it waited to be accepted.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns `None` if the client may not connect, or has gone. On Darwin, the options of its socket then fail.
    async fn accept_one(&self) -> io::Result<Option<(Box<dyn PeerStream>, Peer)>> {
        match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // Disable Nagle's algorithm, because server-sent events are small and must arrive immediately.
                if stream.set_nodelay(true).is_err() {
                    return Ok(None);
                }
                Ok(Some((Box::new(stream), Peer::Network)))
            }
            Self::Unix(listener, _) | Self::Private(listener, _) => {
                let (stream, _) = listener.accept().await?;
                let Ok(credentials) = stream.peer_cred() else { return Ok(None) };
                let is_same_user = credentials.uid() == rustix::process::geteuid().as_raw();
                let process = credentials.pid().and_then(Pid::from_raw);

                let allows_other_users = matches!(self, Self::Unix(..));
                if !is_same_user && !allows_other_users {
                    return Ok(None);
                }
                Ok(Some((Box::new(stream), Peer::Local { is_same_user, process })))
            }
        }
    }
}

fn bind_dual_stack(port: u16) -> io::Result<TcpListener> {
    const BACKLOG: u32 = 1_024;
    let socket = TcpSocket::new_v6()?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(BACKLOG)
}

/// Removes the file at `path` only if it is a socket. A regular file refuses connections just as a stale socket does,
/// and must not be deleted by mistake.
fn remove_socket(path: &Path) -> io::Result<()> {
    if !std::fs::symlink_metadata(path)?.file_type().is_socket() {
        return Err(io::Error::other("it exists, and is not a socket; choose another path"));
    }
    std::fs::remove_file(path)
}

/// Removes the socket file that a killed process has left at `path`. Fails if a process still listens there.
async fn remove_stale_socket(path: &Path) -> io::Result<()> {
    match UnixStream::connect(path).await {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another process listens there")),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => remove_socket(path),
        // For a file that is no socket, Darwin has this error in place of a refusal.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTSOCK) => remove_socket(path),
        // Usually the file does not exist. The caller's `bind` reports any other problem with the path.
        Err(_) => Ok(()),
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(listener) => match listener.local_addr() {
                Ok(address) => ListenAddress::Tcp(address).fmt(f),
                Err(error) => error.fmt(f),
            },
            Self::Unix(_, SocketFileGuard(path)) => write!(f, "unix:{}", path.display()),
            Self::Private(_, SocketFileGuard(path)) => write!(f, "unix:{}", path.to_string_lossy().replace('\0', "@")),
        }
    }
}
