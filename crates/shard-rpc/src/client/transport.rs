//! Opens the stream of a session: a direct connection, or gRPC if the peer has only that.
//!
//! gRPC reaches the previous release, and nodes behind a proxy that requires HTTP/2.

use futures::{StreamExt, stream};
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::{
    client::Grpc,
    codegen::Service,
    transport::{Channel, Endpoint},
};

use super::{ClientConfig, chain, connection::Outgoing, connector, endpoint, reason_of};
use crate::{
    network::ByteStream,
    protocol::{
        CONNECT_PATH, MESSAGE_BYTES_MAX,
        codec::{BytesCodec, Messages},
        direct::{self, KeepAlive, SINCE_VERSION, Sender},
    },
    tls::NODE_NAME,
};

/// The way to one node, during one attempt to connect.
pub(super) struct Transport<'a> {
    config: &'a ClientConfig,
    endpoint: Endpoint,
    /// Set once the node has turned out to need gRPC.
    channel: Option<Channel>,
}

impl<'a> Transport<'a> {
    pub fn new(address: &str, config: &'a ClientConfig) -> Result<Transport<'a>, String> {
        Ok(Transport { config, endpoint: endpoint(address, config)?, channel: None })
    }

    /// Returns the server's messages. `outgoing` is sent while they are polled.
    pub async fn exchange(&mut self, outgoing: Outgoing) -> Result<Messages, String> {
        let tries_direct = self.channel.is_none() && self.config.versions.newest >= SINCE_VERSION;
        if tries_direct {
            let socket = connector().call(self.endpoint.uri().clone()).await;
            let socket = socket.map_err(|error| chain(&*error))?.into_inner();
            if let Some((sender, inbound)) = self.open_direct(socket).await {
                // The sending side would otherwise outlive the end of the answers.
                let end = tonic::Status::unavailable("the shard ended the connection");
                let inbound = inbound.chain(stream::iter([Err(end)]));
                let failure = stream::once(sender.send_all(outgoing)).map(Err);
                return Ok(stream::select(inbound, failure).boxed());
            }
        }
        let channel = match &self.channel {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.endpoint.connect_with_connector(connector()).await;
                self.channel.insert(channel.map_err(|error| chain(&error))?).clone()
            }
        };
        let mut grpc = Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        grpc.ready().await.map_err(|error| chain(&error))?;
        let path = http::uri::PathAndQuery::from_static(CONNECT_PATH);
        let response = grpc.streaming(tonic::Request::new(outgoing), path, BytesCodec).await;
        let inbound = response.map_err(|status| reason_of(&status))?.into_inner();
        if tries_direct {
            let address = self.endpoint.uri();
            tracing::info!(%address, "could not open a direct connection; using the slower gRPC");
        }
        Ok(inbound.boxed())
    }

    /// Returns `None` after any failure. If gRPC fails for the same reason, it reports that.
    async fn open_direct(&self, mut socket: Box<dyn ByteStream>) -> Option<(Sender, Messages)> {
        if let Some(tls) = &self.config.tls {
            let name = ServerName::try_from(NODE_NAME).ok()?;
            socket = Box::new(tls.connector().ok()?.connect(name, socket).await.ok()?);
        }
        let keep_alive = KeepAlive {
            interval: self.config.keep_alive_interval,
            timeout: self.config.keep_alive_timeout,
        };
        direct::open(socket, keep_alive).await.ok()
    }
}
