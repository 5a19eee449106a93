//! The HTTP/2 connections that carry the batches of fragments.
//!
//! An unread stream, such as that of a cursor, keeps its part of the connection's flow control
//! window. So a connection carries only as many streams as its window has room for.

use std::sync::Arc;

use parking_lot::Mutex;
use tonic::transport::Channel;

use super::{
    ClientConfig,
    link::{connector, endpoint},
};

/// The largest window that HTTP/2 allows.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// An unread stream holds this much of the gateway's memory.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// Half of what the window allows, because a dropped stream returns its part a little later.
const STREAMS_MAX: usize = (CONNECTION_WINDOW_BYTES / STREAM_WINDOW_BYTES / 2) as usize;

pub(super) struct FlightChannels {
    pub address: String,
    config: ClientConfig,
    channels: Mutex<Vec<Arc<Channel>>>,
}

impl FlightChannels {
    pub fn new(address: &str, config: &ClientConfig) -> FlightChannels {
        let (address, config) = (address.to_owned(), config.clone());
        FlightChannels { address, config, channels: Mutex::default() }
    }

    /// Returns a channel with room for another stream. The stream must keep it while it lives.
    pub fn for_stream(&self) -> Result<Arc<Channel>, String> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.iter().find(|it| Arc::strong_count(it) <= STREAMS_MAX) {
            return Ok(channel.clone());
        }
        let endpoint = endpoint(&self.address, &self.config)?
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .http2_max_concurrent_reset_streams(STREAMS_MAX)
            .http2_max_local_error_reset_streams(None);
        let channel = Arc::new(endpoint.connect_with_connector_lazy(connector()));
        channels.push(channel.clone());
        Ok(channel)
    }
}
