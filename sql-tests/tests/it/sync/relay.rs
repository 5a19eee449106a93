//! A TCP relay between devices and gateways, which counts bytes and loses responses.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use anyhow::Result;
use parking_lot::Mutex;

#[derive(Default)]
pub struct Relay {
    pub upstream: Mutex<String>,
    pub is_cut: AtomicBool,
    /// The number of coming pushes whose responses are lost.
    pub n_to_lose: AtomicUsize,
    pub n_lost: AtomicUsize,
    /// In both directions, with the HTTP headers.
    pub n_bytes: AtomicUsize,
    /// Everything that the gateways have sent, if it is `Some`.
    pub received: Mutex<Option<Vec<u8>>>,
}

impl Relay {
    /// Returns the relay and its address.
    pub fn start(upstream: String) -> Result<(Arc<Relay>, String)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let relay = Arc::new(Relay { upstream: Mutex::new(upstream), ..Relay::default() });
        let shared = relay.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|it| _ = shared.connect(it)));
        Ok((relay, address))
    }

    fn connect(self: &Arc<Self>, device: TcpStream) -> Result<()> {
        let gateway = TcpStream::connect(self.upstream.lock().clone())?;
        let loses = Arc::new(AtomicBool::new(false));
        let directions =
            [(device.try_clone()?, gateway.try_clone()?, true), (gateway, device, false)];
        for (mut from, mut to, is_request) in directions {
            to.set_nodelay(true)?;
            let (relay, loses) = (self.clone(), loses.clone());
            thread::spawn(move || {
                let mut buffer = vec![0; 64 << 10];
                while let Ok(n @ 1..) = from.read(&mut buffer)
                    && relay.passes(&buffer[..n], is_request, &loses)
                    && to.write_all(&buffer[..n]).is_ok()
                {}
                _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
            });
        }
        Ok(())
    }

    fn passes(&self, bytes: &[u8], is_request: bool, loses: &AtomicBool) -> bool {
        self.n_bytes.fetch_add(bytes.len(), SeqCst);
        if bytes.starts_with(b"POST /v1/sync/push") {
            let taken = self.n_to_lose.try_update(SeqCst, SeqCst, |it| it.checked_sub(1));
            loses.store(taken.is_ok(), SeqCst);
        } else if !is_request && loses.load(SeqCst) {
            self.n_lost.fetch_add(1, SeqCst);
            return false;
        } else if !is_request && let Some(received) = &mut *self.received.lock() {
            received.extend(bytes);
        }
        !self.is_cut.load(SeqCst)
    }
}
