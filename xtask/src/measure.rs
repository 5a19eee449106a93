//! Measurement helpers that the benchmarks share: medians and the CPU time of processes.

use std::{
    collections::HashMap,
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::Client;

/// The kernel counts CPU time in ticks.
const TICKS_PER_SECOND: f64 = 100.0;
/// Ticks are precise enough for at least this many seconds.
const TICKS_MIN: f64 = 1.0;

/// A server is idle if each process uses about `IDLE_CPU_SECONDS` in this time. It is longer than
/// the interval at which shards check for background work.
const IDLE_WINDOW: Duration = Duration::from_secs(1);
/// Two ticks, for timers and rounding.
const IDLE_CPU_SECONDS: f64 = 0.025;
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the median.
pub fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Seconds of CPU of a process.
pub struct Times {
    pub parent: u32,
    pub own: f64,
    pub ended_children: f64,
}

impl Times {
    pub fn of(process: u32) -> Result<Times> {
        let stat = fs::read_to_string(format!("/proc/{process}/stat"))
            .context("the server has to run on this machine, under Linux")?;
        // The program name is in parentheses and may contain any character.
        let rest = stat.rsplit_once(") ").context("/proc/.../stat has no name")?.1;
        let fields: Vec<&str> = rest.split(' ').collect();
        let seconds = |at: usize| -> f64 {
            fields.get(at).and_then(|n| n.parse::<f64>().ok()).unwrap_or(0.0) / TICKS_PER_SECOND
        };
        Ok(Times {
            parent: fields
                .get(1)
                .and_then(|n| n.parse().ok())
                .context("/proc/.../stat is short")?,
            own: seconds(11) + seconds(12),
            ended_children: seconds(13) + seconds(14),
        })
    }
}

/// A server's main processes and their children.
#[derive(Clone)]
pub struct ServerProcesses {
    mains: Vec<u32>,
}

impl ServerProcesses {
    pub fn of(main: u32) -> ServerProcesses {
        ServerProcesses::of_all(vec![main])
    }

    pub fn of_all(mains: Vec<u32>) -> ServerProcesses {
        ServerProcesses { mains }
    }

    /// Finds the postmaster of a connection to a PostgreSQL on this machine.
    pub fn of_postgres(client: &mut Client) -> Result<ServerProcesses> {
        let rows = client.simple("SELECT pg_backend_pid()")?.text();
        let backend = rows.first().and_then(|row| row.first()?.as_deref()?.parse().ok());
        Ok(ServerProcesses::of(Times::of(backend.context("no backend process ID")?)?.parent))
    }

    /// Returns the CPU time so far, including that of children that have exited.
    pub fn cpu_seconds(&self) -> Result<f64> {
        self.mains.iter().map(|main| ServerProcesses::with_children(*main)).sum()
    }

    fn with_children(main: u32) -> Result<f64> {
        loop {
            let before = Times::of(main)?;
            let mut children = 0.0;
            for entry in fs::read_dir("/proc")? {
                let id = entry?.file_name().to_str().and_then(|name| name.parse().ok());
                if let Some(Ok(child)) = id.map(Times::of)
                    && child.parent == main
                {
                    children += child.own;
                }
            }
            // A child that exits during the scan would be counted twice or not at all.
            let after = Times::of(main)?;
            if after.ended_children == before.ended_children {
                return Ok(after.own + after.ended_children + children);
            }
        }
    }

    /// Waits for background work to end, and returns `cpu_seconds` as of that moment.
    pub fn wait_until_idle(&self) -> Result<f64> {
        let (since, mut before) = (Instant::now(), self.cpu_seconds()?);
        loop {
            thread::sleep(IDLE_WINDOW);
            let now = self.cpu_seconds()?;
            if now - before <= IDLE_CPU_SECONDS * self.mains.len() as f64 {
                return Ok(before);
            }
            ensure!(
                since.elapsed() < IDLE_TIMEOUT,
                "the server is still busy after {IDLE_TIMEOUT:?}"
            );
            before = now;
        }
    }
}

/// A snapshot of the CPU time of some processes, precise enough for queries of milliseconds.
///
/// The kernel counts a process in ticks and each thread in nanoseconds, but drops the counts of
/// exited threads. Server threads exit after a few idle seconds. Short times are therefore summed
/// over threads, and long times are counted in ticks.
#[derive(Default)]
pub struct Usage {
    processes: f64,
    threads: HashMap<PathBuf, f64>,
}

impl Usage {
    pub fn of(processes: &[u32]) -> Result<Usage> {
        let mut usage = Usage::default();
        for process in processes {
            usage.processes += Times::of(*process)?.own;
            for thread in fs::read_dir(format!("/proc/{process}/task"))? {
                let thread = thread?.path();
                // The thread may have exited meanwhile.
                let Ok(stat) = fs::read_to_string(thread.join("schedstat")) else { continue };
                let ns: f64 = stat.split(' ').next().context("schedstat is empty")?.parse()?;
                usage.threads.insert(thread, ns / 1e9);
            }
        }
        Ok(usage)
    }

    /// Returns the CPU seconds between two snapshots.
    pub fn since(&self, before: &Usage) -> f64 {
        let seconds = self.processes - before.processes;
        if seconds >= TICKS_MIN {
            return seconds;
        }
        let used = self.threads.iter().map(|(thread, now)| {
            let before = before.threads.get(thread).copied().unwrap_or(0.0);
            now - before
        });
        used.sum()
    }
}
