//! Connects a new guard to its supervisor.
//!
//! The two share a socket pair, which needs no name and no writable folder, and to which no other process can connect.
//! Safe Rust can inherit only the standard streams, so the guard's end arrives as its stdin. The guard reports that it is
//! ready, and the supervisor then sends the command's real stdin over the socket, with any further open files.

use std::io::{self, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use rustix::stdio::dup2_stdin;
use tokio::io::AsyncReadExt;

/// Room for stdin and the two files of a lease.
const SPACE: usize = rustix::cmsg_space!(ScmRights(3));

/// The supervisor's side. The first of `files` becomes the guard's stdin.
pub(super) async fn greet_guard(socket: &mut tokio::net::UnixStream, files: &[BorrowedFd<'_>]) -> io::Result<()> {
    socket.read_u8().await?;

    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut attachment = SendAncillaryBuffer::new(&mut space);
    let fits = attachment.push(SendAncillaryMessage::ScmRights(files));
    debug_assert!(fits, "too many files for a guard");
    // This is the first byte in the socket, so the call never has to wait.
    sendmsg(socket, &[IoSlice::new(&[0])], &mut attachment, SendFlags::empty())?;
    Ok(())
}

/// The guard's side. Replaces stdin, and returns the socket with the further files.
pub(super) fn greet_supervisor() -> io::Result<(UnixStream, Vec<OwnedFd>)> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.write_all(&[0])?;

    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut attachments = RecvAncillaryBuffer::new(&mut space);
    retry_on_intr(|| recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut attachments, RecvFlags::empty()))?;
    let Some(RecvAncillaryMessage::ScmRights(mut files)) = attachments.drain().next() else {
        return Err(io::ErrorKind::UnexpectedEof.into());
    };

    let stdin = files.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    dup2_stdin(stdin)?;

    // Darwin has no MSG_CMSG_CLOEXEC. The guard starts no process meanwhile, so nothing inherits the files.
    let files: Vec<OwnedFd> = files.collect();
    for file in &files {
        fcntl_setfd(file, FdFlags::CLOEXEC)?;
    }
    Ok((socket, files))
}
