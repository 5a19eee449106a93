//! An ordinary connection whose caller reads every message, including errors and notices.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{Connection, ConnectionInfo, Error, connection::open_socket};

/// Replaces the protocol version in the first message of a cancel request.
const CANCEL_REQUEST_CODE: u32 = 80_877_102;

pub struct RawConnection {
    connection: Connection,
    canceller: Canceller,
}

/// Cancels the running statement of a connection, from any thread.
#[derive(Clone)]
pub struct Canceller {
    info: ConnectionInfo,
    host: String,
    port: u16,
    key: Bytes,
}

async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let done = tokio::time::timeout(timeout, work).await;
    done.unwrap_or_else(|_| Err(Error::new("timeout expired")))
}

impl RawConnection {
    /// Logs in to one server. `application_name` applies unless `info` has one.
    pub async fn open(
        info: &ConnectionInfo,
        (host, port): (&str, u16),
        application_name: &str,
    ) -> Result<RawConnection, Error> {
        // Some connection poolers reject the parameter, even if it is empty.
        let options = [("options", info.options.trim())];
        let own = if info.options.trim().is_empty() { &[][..] } else { &options };
        let starting = Connection::start(info, (host, port), application_name, own);
        let connection = within(info.connect_timeout, starting).await?;
        let key = connection.cancel_key.clone();
        let canceller = Canceller { info: info.clone(), host: host.to_owned(), port, key };
        Ok(RawConnection { connection, canceller })
    }

    pub fn canceller(&self) -> &Canceller {
        &self.canceller
    }

    /// Sends a message. Buffers what arrives meanwhile, because a server that cannot send its
    /// notices stops reading COPY data.
    pub async fn send(&mut self, tag: u8, body: &[u8]) -> Result<(), Error> {
        let length = i32::try_from(body.len() + 4);
        let mut message = vec![tag];
        message.put_i32(length.map_err(|_| Error::new("the message is too large"))?);
        message.put_slice(body);
        let Connection { socket, input, .. } = &mut self.connection;
        let (mut reader, mut writer) = tokio::io::split(socket);
        let writing = async {
            writer.write_all(&message).await?;
            writer.flush().await
        };
        let reading = async { while let Ok(1..) = reader.read_buf(input).await {} };
        tokio::select! {
            biased;
            written = writing => Ok(written?),
            () = reading => Err(Error::new("server closed the connection unexpectedly")),
        }
    }

    /// Returns the tag and the body of the next message, or `None` if it needs `fill`.
    pub fn buffered(&mut self) -> Result<Option<(u8, Bytes)>, Error> {
        self.connection.frame()
    }

    /// Waits for more bytes. Cancel safe.
    pub async fn fill(&mut self) -> Result<(), Error> {
        self.connection.fill().await
    }

    /// Sends Terminate.
    pub async fn close(self) {
        self.connection.close().await;
    }
}

impl Canceller {
    /// Returns after the server has handled the request, so that no later statement is canceled.
    pub async fn cancel(&self) -> Result<(), Error> {
        within(self.info.connect_timeout, async {
            let mut request = Vec::new();
            request.put_u32(8 + self.key.len() as u32);
            request.put_u32(CANCEL_REQUEST_CODE);
            request.put_slice(&self.key);
            let mut socket = open_socket(&self.info, &self.host, self.port).await?;
            socket.write_all(&request).await?;
            socket.flush().await?;
            // The server's only answer is to close the connection.
            let _ = socket.read_u8().await;
            Ok(())
        })
        .await
    }
}
