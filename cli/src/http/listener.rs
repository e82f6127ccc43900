//! Where the server listens.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use rustix::process::Pid;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream};

/// An address of this machine. Other machines reach it only if it is not a loopback address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ListenAddress {
    Tcp(SocketAddr),
    /// A port for IPv4 and, where the machine has it, IPv6.
    AllInterfaces(u16),
    Unix(PathBuf),
}

impl FromStr for ListenAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("unix:") {
            Some("") => Err("the path of the socket is missing".to_owned()),
            Some(path) => Ok(Self::Unix(path.into())),
            None => Self::tcp(&text.trim().to_lowercase()).ok_or_else(|| {
                "use a form such as localhost:4040, 10.0.0.7:4040, :4040 or unix:/run/x.sock".to_owned()
            }),
        }
    }
}

impl ListenAddress {
    fn tcp(text: &str) -> Option<Self> {
        let text = text.trim_start_matches("http://").trim_end_matches('/');
        Some(match text.rsplit_once(':').unwrap_or(("localhost", text)) {
            ("", port) => Self::AllInterfaces(port.parse().ok()?),
            ("localhost", port) => Self::Tcp((Ipv4Addr::LOCALHOST, port.parse().ok()?).into()),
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

/// Who has connected.
#[derive(Debug, Clone, Copy)]
pub(super) enum Peer {
    Network,
    /// A process of this machine, on a Unix socket.
    Local {
        is_same_user: bool,
        /// `None` if it is outside of our PID namespace.
        process: Option<Pid>,
    },
}

pub(super) trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for S {}

#[derive(Debug)]
pub(super) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFileGuard),
    /// Only for processes of the same user.
    Private(UnixListener, SocketFileGuard),
}

/// Removes the socket when the server ends.
#[derive(Debug)]
pub(super) struct SocketFileGuard(PathBuf);

impl Drop for SocketFileGuard {
    fn drop(&mut self) {
        // It may be gone already, or have been replaced.
        let _ = remove_socket(&self.0);
    }
}

impl Listener {
    pub(super) async fn bind(address: &ListenAddress) -> io::Result<Self> {
        match address {
            ListenAddress::Tcp(address) => TcpListener::bind(address).await.map(Self::Tcp),
            ListenAddress::AllInterfaces(port) => match bind_dual_stack(*port) {
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).await.map(Self::Tcp)
                }
                bound => bound.map(Self::Tcp),
            },
            ListenAddress::Unix(path) => {
                remove_stale(path).await?;
                Ok(Self::Unix(UnixListener::bind(path)?, SocketFileGuard(path.clone())))
            }
        }
    }

    /// Returns the name to connect to. On Linux it is an abstract one, which needs no writable folder, leaves no file after
    /// a kill, and is safe from programs that clean `/tmp`.
    pub(super) fn bind_private() -> io::Result<(Self, PathBuf)> {
        let name = format!("dynamo-elector-{}", uuid::Uuid::new_v4().simple());
        // It fills the whole address, because Node.js 20 pads a shorter one with zeros.
        let path =
            if cfg!(target_os = "linux") { format!("\0{name:-<107}").into() } else { std::env::temp_dir().join(name) };
        Ok((Self::Private(UnixListener::bind(&path)?, SocketFileGuard(path.clone())), path))
    }

    /// How the URLs for a process of this machine begin. The client of a Unix socket needs its path too.
    pub(super) fn origin(&self) -> io::Result<String> {
        let Self::Tcp(listener) = self else { return Ok("http://localhost".to_owned()) };
        let mut address = listener.local_addr()?;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Ok(ListenAddress::Tcp(address).to_string())
    }

    pub(super) async fn accept(&self) -> io::Result<(Box<dyn PeerStream>, Peer)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // Events are small, and each of them matters at once.
                stream.set_nodelay(true)?;
                Ok((Box::new(stream), Peer::Network))
            }
            Self::Unix(listener, _) | Self::Private(listener, _) => loop {
                let (stream, _) = listener.accept().await?;
                let peer = stream.peer_cred()?;
                let is_same_user = peer.uid() == rustix::process::geteuid().as_raw();
                let process = peer.pid().and_then(Pid::from_raw);
                if is_same_user || matches!(self, Self::Unix(..)) {
                    return Ok((Box::new(stream), Peer::Local { is_same_user, process }));
                }
            },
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

/// Any other file refuses connections too.
fn remove_socket(path: &Path) -> io::Result<()> {
    if !std::fs::symlink_metadata(path)?.file_type().is_socket() {
        return Err(io::Error::other("it exists, and is not a socket; choose another path"));
    }
    std::fs::remove_file(path)
}

/// Removes the socket of a process that was killed.
async fn remove_stale(path: &Path) -> io::Result<()> {
    match UnixStream::connect(path).await {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another process listens there")),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => remove_socket(path),
        // Whatever else is wrong with it, binding reports.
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
