//! Allocates TCP ports that no other test uses, in this process or in another one.
//!
//! A port is unbound before its server starts and during a restart, so a successful bind does not
//! show that the port is free. Each process therefore reserves blocks of ports. The reservation is
//! a UDP socket on the block's first port, which the system releases when the process exits.

use std::{
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
};

use anyhow::{Result, bail};
use parking_lot::Mutex;

/// Ports below the ephemeral range, so that no outgoing connection takes one.
const PORTS: Range<u16> = 20_000..32_000;
/// Enough for most tests. A process that runs all tests needs about 50 blocks.
const BLOCK_PORTS: u16 = 32;
/// Limit on attempts. Most ports are free.
const TRIES_MAX: u32 = 400;

struct Block {
    _reservation: UdpSocket,
    unused: Range<u16>,
}

impl Block {
    /// Reserves a random block. Returns `None` if that block is already reserved.
    fn reserve() -> Option<Block> {
        let n_blocks = (PORTS.end - PORTS.start) / BLOCK_PORTS;
        let first = PORTS.start + rand::random_range(0..n_blocks) * BLOCK_PORTS;
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        Some(Block { _reservation: socket, unused: first..first + BLOCK_PORTS })
    }
}

/// Returns a free port, which stays reserved until this process exits.
pub fn free_port() -> Result<u16> {
    Ok(free_ports(1)?.start)
}

/// Returns `n` consecutive free ports, which stay reserved until this process exits.
pub fn free_ports(n: u16) -> Result<Range<u16>> {
    static BLOCKS: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    let mut blocks = BLOCKS.lock();
    for _ in 0..TRIES_MAX {
        let Some(block) = blocks.last_mut().filter(|it| it.unused.len() >= usize::from(n)) else {
            blocks.extend(Block::reserve());
            continue;
        };
        let ports = block.unused.start..block.unused.start + n;
        block.unused.start = ports.end;
        if ports.clone().all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()) {
            return Ok(ports);
        }
    }
    bail!("could not find {n} consecutive free ports in {PORTS:?}")
}
