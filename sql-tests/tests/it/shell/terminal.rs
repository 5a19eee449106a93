//! Runs a command in a pseudo-terminal, types keys and waits for output.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsRawFd, FromRawFd},
        unix::process::CommandExt,
    },
    process::Command,
    ptr::null_mut,
    sync::mpsc::{self, Receiver},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::KillAtEnd;

use super::{TIMEOUT, wait};

pub(super) struct Terminal {
    child: KillAtEnd,
    master: File,
    received: Receiver<Vec<u8>>,
    output: Vec<u8>,
    /// The length of the output up to the end of the last match.
    n_matched_bytes: usize,
}

#[expect(unsafe_code, reason = "the standard library has no pseudo-terminals")]
impl Terminal {
    pub fn start(mut command: Command) -> Result<Terminal> {
        let (mut master, mut slave) = (0, 0);
        let mut size = libc::winsize { ws_row: 50, ws_col: 200, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the pointers are valid, or null where the call allows it.
        let status = unsafe {
            libc::openpty(&mut master, &mut slave, null_mut(), null_mut(), &raw mut size)
        };
        ensure!(status == 0, "could not open a terminal: {}", io::Error::last_os_error());
        // SAFETY: both descriptors are new, and have no other owner.
        let (master, slave) = unsafe { (File::from_raw_fd(master), File::from_raw_fd(slave)) };
        // Unlike the originals, clones are not inherited by child processes.
        let [master, slave] = [master, slave].map(|file| file.try_clone());
        let (master, slave) = (master?, slave?);
        command.env("TERM", "xterm").stdin(slave.try_clone()?).stdout(slave.try_clone()?);
        // Only a controlling terminal turns Ctrl-C into SIGINT.
        // SAFETY: both calls are async-signal-safe.
        unsafe {
            command.stderr(slave).pre_exec(|| {
                let is_set = libc::setsid() >= 0 && libc::ioctl(0, libc::TIOCSCTTY as _, 0) == 0;
                if is_set { Ok(()) } else { Err(io::Error::last_os_error()) }
            });
        }
        let child = KillAtEnd(command.spawn()?);
        let ((sender, received), mut reader) = (mpsc::channel(), master.try_clone()?);
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = reader.read(&mut buffer) {
                let _ = sender.send(buffer[..length].to_vec());
            }
        });
        Ok(Terminal { child, master, received, output: Vec::new(), n_matched_bytes: 0 })
    }

    /// Returns true if the terminal shows what is typed.
    pub fn echoes(&self) -> Result<bool> {
        // SAFETY: zeroes are a valid `termios`, and the descriptor is open.
        let (status, modes) = unsafe {
            let mut modes: libc::termios = std::mem::zeroed();
            (libc::tcgetattr(self.master.as_raw_fd(), &mut modes), modes)
        };
        ensure!(status == 0, "could not read the modes: {}", io::Error::last_os_error());
        Ok(modes.c_lflag & libc::ECHO != 0)
    }
}

impl Terminal {
    /// Types keys, and then waits for each of the texts in order.
    pub fn press(&mut self, keys: &str, texts: &[&str]) -> Result<()> {
        self.send(keys.as_bytes(), texts)
    }

    /// Like `press`, but the bytes need not be UTF-8.
    pub fn send(&mut self, bytes: &[u8], texts: &[&str]) -> Result<()> {
        self.master.write_all(bytes)?;
        texts.iter().try_for_each(|text| self.await_text(text))
    }

    fn await_text(&mut self, text: &str) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut windows = self.output[self.n_matched_bytes..].windows(text.len());
            if let Some(offset) = windows.position(|window| window == text.as_bytes()) {
                self.n_matched_bytes += offset + text.len();
                return Ok(());
            }
            let more =
                self.received.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let more =
                more.with_context(|| format!("no {text:?} at the end of {:?}", self.text()))?;
            self.output.extend(more);
        }
    }

    /// Returns the output that has been received.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.output).into_owned()
    }

    pub fn exit_status(&mut self) -> Result<Option<i32>> {
        wait(&mut self.child)
    }
}
