//! The byte streams of connections: TCP, or the network of a deterministic simulation.
//!
//! A simulation calls `enter` on its thread. Clients and servers that the thread creates open no
//! sockets and start no threads. Everything above the byte streams is the same as over TCP, except
//! that simulated servers have no TLS.

use std::{
    cell::OnceCell,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt, TryFutureExt, future::BoxFuture, stream::BoxStream};
use http::Uri;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::{
    codegen::{Service, StdError},
    transport::server::Connected,
};

/// One end of a connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// The connections that a listening port accepts. Dropping the stream closes the port.
pub type Incoming = BoxStream<'static, Box<dyn ByteStream>>;

/// The network of a simulation.
pub trait Network: Send + Sync {
    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;

    /// Opens a port.
    fn listen(&self, address: SocketAddr) -> io::Result<Incoming>;

    /// True if the simulated process that is running has this address.
    fn is_own(&self, _address: &str) -> bool {
        false
    }
}

thread_local! {
    static NETWORK: OnceCell<Arc<dyn Network>> = const { OnceCell::new() };
}

/// Replaces TCP on this thread from now on. Only a thread's first call counts.
pub fn enter(network: Arc<dyn Network>) {
    NETWORK.with(|current| drop(current.set(network)));
}

/// Returns the network of the simulation that runs on this thread.
pub(crate) fn simulated() -> Option<Arc<dyn Network>> {
    NETWORK.with(|current| current.get().cloned())
}

/// Opens the connections of a channel.
#[derive(Clone)]
pub(crate) enum Connector {
    Tcp(HttpConnector),
    Simulated(Arc<dyn Network>),
}

impl Connector {
    /// Uses `tcp`, unless the thread runs a simulation.
    pub(crate) fn new(tcp: HttpConnector) -> Connector {
        simulated().map_or(Connector::Tcp(tcp), Connector::Simulated)
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn ByteStream>>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, StdError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match self {
            Connector::Tcp(tcp) => tcp.poll_ready(context).map_err(StdError::from),
            Connector::Simulated(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        match self {
            Connector::Tcp(tcp) => tcp
                .call(uri)
                .map_ok(|stream| TokioIo::new(Box::new(stream.into_inner()) as Box<dyn ByteStream>))
                .map_err(StdError::from)
                .boxed(),
            Connector::Simulated(network) => {
                let address = uri.authority().map_or("", |authority| authority.as_str());
                network.connect(address).map_ok(TokioIo::new).map_err(StdError::from).boxed()
            }
        }
    }
}

/// An accepted connection, in the form that tonic serves.
pub(crate) struct Accepted(pub Box<dyn ByteStream>);

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
