//! `cortexdb ready`: checks whether the process at an address is ready, for health checks.
//!
//! A gateway receives a PostgreSQL startup packet, which shows whether it admits clients. A meta or
//! shard process receives an RPC that it answers once it is ready. The first byte of the response
//! identifies the process type.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use cortex_shard_rpc::{ClientConfig, Service, ServiceClient, client::refused};
use cortex_telemetry::say;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::config::ReadyConfig;

/// The service's name on the port of meta and shard processes.
const SERVICE: &str = "cortexdb.Ready";

/// A startup packet's protocol version, 3.0.
const PROTOCOL_VERSION: u32 = 3 << 16;

/// An HTTP/2 server answers a PostgreSQL startup packet in its own protocol, or closes the
/// connection.
const FIRST_ANSWER_WAIT: Duration = Duration::from_millis(500);

/// The startup parameter that makes a gateway check the quorums of the shards.
const HEALTH_CHECK: &[u8] = b"cortex.health_check\0on\0";

/// A longer first response does not come from a gateway.
const ANSWER_BYTES_MAX: usize = 1 << 14;

/// Returns the readiness service of a meta or shard process.
pub(super) fn serve() -> Service {
    Service::new(SERVICE).unary("check", |(): ()| async {})
}

/// Returns exit code 0 if the process is ready. Otherwise prints one line with the reason.
pub async fn run(config: ReadyConfig) -> ExitCode {
    match check(&config).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(format_args!("cortexdb: {}: {error:#}", config.connect));
            ExitCode::FAILURE
        }
    }
}

async fn check(config: &ReadyConfig) -> Result<()> {
    // Only the second request may be slow, because the silence of another process ends the first.
    let asked = tokio::time::timeout(config.timeout, async {
        Ok(gateway(&config.connect, b"", FIRST_ANSWER_WAIT).await?
            && gateway(&config.connect, HEALTH_CHECK, config.timeout).await?)
    });
    match asked.await.map_err(|_| anyhow!("no answer within {:?}", config.timeout))? {
        Ok(true) => return Ok(()),
        // Not Postgres's protocol.
        Ok(false) => {}
        Err(error) => return Err(error),
    }
    let client = ClientConfig { tls: config.tls.clone(), ..ClientConfig::default() };
    let calls = ServiceClient::new(&config.connect, &client)?;
    let Err(error) = calls.unary::<(), ()>(SERVICE, "check", &(), config.timeout).await else {
        return Ok(());
    };
    match refused(&config.connect, config.tls.as_ref()).await {
        Some(why) => Err(anyhow!("{why}")),
        None => Err(error.into()),
    }
}

/// Returns true if the process is a gateway. Fails if the gateway admits no clients.
async fn gateway(address: &str, option: &[u8], wait: Duration) -> Result<bool> {
    let mut stream = TcpStream::connect(address).await.context("could not connect")?;
    let parameters = [b"user\0postgres\0database\0postgres\0", option, b"\0"].concat();
    let mut packet = Vec::new();
    packet.extend_from_slice(&(8 + parameters.len() as u32).to_be_bytes());
    packet.extend_from_slice(&PROTOCOL_VERSION.to_be_bytes());
    packet.extend_from_slice(&parameters);
    stream.write_all(&packet).await?;
    let mut head = [0; 5];
    let read = tokio::time::timeout(wait, stream.read_exact(&mut head)).await;
    if !matches!(read, Ok(Ok(_))) {
        return Ok(false);
    }
    let [kind, length @ ..] = head;
    let length = u32::from_be_bytes(length) as usize;
    if !(4..=ANSWER_BYTES_MAX).contains(&length) || !b"RE".contains(&kind) {
        return Ok(false);
    }
    if kind == b'R' {
        return Ok(true);
    }
    let mut fields = vec![0; length - 4];
    stream.read_exact(&mut fields).await.context("the server closed the connection")?;
    let field = |name: u8| {
        let found = fields.split(|byte| *byte == 0).find(|field| field.first() == Some(&name));
        found.map(|field| String::from_utf8_lossy(&field[1..]).into_owned()).unwrap_or_default()
    };
    match field(b'C').as_str() {
        // Starting, stopping, or without a quorum.
        "57P01" | "57P03" => bail!("{}", field(b'M')),
        // The gateway admits clients, although not this one (password, too many connections).
        _ => Ok(true),
    }
}
