//! Connects a new guard to its supervisor.
//!
//! They share a socket pair, which needs no name and no writable folder, and to which no other process can connect.
//! Safe Rust can inherit only the standard streams, so the guard's end arrives as its stdin. The guard reports that it
//! is ready, and the supervisor then sends the command's real stdin over the socket, with any further open files.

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

/// The size of a control message with three file descriptors: stdin, and the two files for releasing the lease.
const ANCILLARY_SIZE: usize = rustix::cmsg_space!(ScmRights(3));

/// Waits until the guard is ready, and sends it `files`. The first of them becomes the guard's stdin.
pub(super) async fn greet_guard(socket: &mut tokio::net::UnixStream, files: &[BorrowedFd<'_>]) -> io::Result<()> {
    socket.read_u8().await?;

    let mut space = [MaybeUninit::uninit(); ANCILLARY_SIZE];
    let mut attachment = SendAncillaryBuffer::new(&mut space);
    let fits = attachment.push(SendAncillaryMessage::ScmRights(files));
    debug_assert!(fits, "too many files for a guard");

    // The supervisor has sent nothing yet, so the socket's buffer has room and the call can't block.
    sendmsg(socket, &[IoSlice::new(&[0])], &mut attachment, SendFlags::empty())?;
    Ok(())
}

/// Tells the supervisor that the guard is ready, and receives its files. The first file replaces stdin, and the other
/// files are returned with the socket.
pub(super) fn greet_supervisor() -> io::Result<(UnixStream, Vec<OwnedFd>)> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.write_all(&[0])?;

    let mut space = [MaybeUninit::uninit(); ANCILLARY_SIZE];
    let mut attachments = RecvAncillaryBuffer::new(&mut space);
    retry_on_intr(|| recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut attachments, RecvFlags::empty()))?;
    let Some(RecvAncillaryMessage::ScmRights(mut files)) = attachments.drain().next() else {
        return Err(io::ErrorKind::UnexpectedEof.into());
    };

    let stdin = files.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    dup2_stdin(stdin)?;

    // Set close-on-exec afterwards, because Darwin has no MSG_CMSG_CLOEXEC. The guard starts no process in between.
    let files: Vec<OwnedFd> = files.collect();
    for file in &files {
        fcntl_setfd(file, FdFlags::CLOEXEC)?;
    }
    Ok((socket, files))
}
