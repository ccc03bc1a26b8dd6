//! Writing of responses to a socket. On Linux without TLS, records are sent from their file with `sendfile`, without a
//! copy.

use std::future::Future;
use std::io;

use bytes::Buf;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::log::FileRegion;
use crate::server::protocol::Response;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {
    /// Sends as much of a file region as possible without copying, and returns the number of bytes sent. The caller
    /// writes the rest normally.
    fn send_file(&mut self, _bytes: FileRegion) -> impl Future<Output = usize> + Send {
        async { 0 }
    }
}

impl Socket for TlsStream<TcpStream> {}

impl Socket for TcpStream {
    #[cfg(target_os = "linux")]
    async fn send_file(&mut self, bytes: FileRegion) -> usize {
        let Some((file, range)) = bytes.open() else { return 0 };
        let (mut sent, mut position) = (0, range.start.into());
        while sent < range.len() {
            let send = || Ok(rustix::fs::sendfile(&*self, file.as_file(), Some(&mut position), range.len() - sent)?);
            match self.async_io(tokio::io::Interest::WRITABLE, send).await {
                Ok(0) | Err(_) => break,
                Ok(len) => sent += len,
            }
        }
        sent
    }
}

pub(super) async fn send(socket: &mut impl Socket, mut response: Response) -> io::Result<()> {
    while response.has_remaining() {
        if let Some(bytes) = response.take_file_region() {
            response.advance(socket.send_file(bytes).await);
        } else if socket.write_buf(&mut response).await? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    socket.flush().await
}
