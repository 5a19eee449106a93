//! Runs each seed in a process of its own.
//!
//! A forked process sets the cluster up once, and then forks again for each seed. All seeds thus
//! begin with the same memory, including the global counter from which tokio seeds `select!`, and a
//! seed that crashes or spins ends only its own process.

#![allow(unsafe_code)]

use std::{
    cell::Cell,
    collections::BTreeMap,
    env,
    fs::{self, OpenOptions},
    io::{self, Write},
    num::NonZero,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    thread,
};

use anyhow::{Context, Result, anyhow, ensure};

use crate::{
    cluster,
    world::{
        self,
        disk::copy_tree,
        history::{self, VIOLATION},
        process::Layout,
    },
};

/// Statements that block their thread run the simulation further on top of their own stack.
const STACK_BYTES: usize = 256 << 20;

/// A seed takes a few seconds at most. Code that spins never lets the simulated time pass.
const CPU_SECONDS_MAX: u64 = 60;

/// A long run ends early after so many failed seeds.
const FAILURES_MAX: usize = 50;

/// Directory of the cluster that all seeds begin with.
const TEMPLATE: &str = "template";

thread_local! {
    /// The seed that this process runs.
    pub static SEED: Cell<u64> = const { Cell::new(0) };
}

/// The faults, statements and checks of one run.
pub trait Scenario: AsyncFn() -> Result<()> + Copy + Send + Sync + 'static {}

impl<T: AsyncFn() -> Result<()> + Copy + Send + Sync + 'static> Scenario for T {}

/// What happened under one seed.
pub struct Run {
    pub seed: u64,
    pub history: String,
}

impl Run {
    pub fn violation(&self) -> Option<&str> {
        self.history.lines().find(|line| line.contains(VIOLATION))
    }
}

/// Runs the seeds on all cores. Returns the runs that failed, or all runs with `keeps_all`.
pub fn run(
    layout: Layout,
    scenario: impl Scenario,
    seeds: &[u64],
    keeps_all: bool,
) -> Result<Vec<Run>> {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    let root = in_memory.or_else(|_| tempfile::tempdir())?;
    let root = root.path();
    // A new thread has not drawn the keys of its hash maps yet.
    let status = thread::scope(|scope| {
        let forking = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || {
            wait(fork(|| set_up_and_run(layout, root, scenario, seeds, keeps_all))?)
        })?;
        forking.join().map_err(|_| anyhow!("the forking thread panicked"))?
    })?
    .1;
    let setup = fs::read_to_string(root.join(TEMPLATE).join(history::FILE)).unwrap_or_default();
    ensure!(status == 0, "could not run the simulation (wait status {status}):\n{setup}");
    let read = |&seed: &u64| {
        let history = fs::read_to_string(root.join(format!("{seed}.history"))).ok()?;
        Some(Run { seed, history })
    };
    Ok(seeds.iter().filter_map(read).collect())
}

fn set_up_and_run(
    layout: Layout,
    root: &Path,
    scenario: impl Scenario,
    seeds: &[u64],
    keeps_all: bool,
) -> Result<()> {
    let n_workers = thread::available_parallelism().map_or(1, NonZero::get);
    fs::create_dir(root.join(TEMPLATE))?;
    // All paths of the simulation are relative, so a seed's process can move to its own copy.
    env::set_current_dir(root.join(TEMPLATE))?;
    let world = world::create(layout)?;
    world.run(cluster::set_up(layout));
    ensure!(!history::has_violation(), "could not set up the cluster");
    let (mut waiting, mut running) = (seeds.iter().copied(), BTreeMap::new());
    let mut n_failed = 0;
    loop {
        while running.len() < n_workers
            && n_failed < FAILURES_MAX
            && let Some(seed) = waiting.next()
        {
            running.insert(fork(|| run_seed(root, scenario, seed))?, seed);
        }
        if running.is_empty() {
            return Ok(());
        }
        let (child, status) = wait(-1)?;
        let seed = running.remove(&child).context("an unknown child has ended")?;
        let directory = root.join(seed.to_string());
        let history = directory.join(history::FILE);
        if status != 0 {
            n_failed += 1;
            let mut file = OpenOptions::new().create(true).append(true).open(&history)?;
            writeln!(file, "{VIOLATION}: the seed's process ended with wait status {status}")?;
        }
        if status != 0 || keeps_all {
            fs::rename(history, root.join(format!("{seed}.history")))?;
        }
        fs::remove_dir_all(directory)?;
    }
}

fn run_seed(root: &Path, scenario: impl Scenario, seed: u64) -> Result<()> {
    let limit = libc::rlimit { rlim_cur: CPU_SECONDS_MAX, rlim_max: CPU_SECONDS_MAX };
    // SAFETY: `limit` is a valid `rlimit`.
    ensure!(unsafe { libc::setrlimit(libc::RLIMIT_CPU, &limit) } == 0, "could not limit CPU time");
    let directory = root.join(seed.to_string());
    copy_tree(Path::new("."), &directory)?;
    env::set_current_dir(directory)?;
    history::begin()?;
    SEED.set(seed);
    world::random::reseed(seed)?;
    world::get().run(async move { scenario().await });
    ensure!(!history::has_violation(), "the seed has failed");
    Ok(())
}

/// Keeps libraries from spreading the work of this seed over threads, whose order would vary.
pub fn use_one_core() -> Result<()> {
    // SAFETY: zeroes are an empty `cpu_set_t`, and the size is that of `cores`.
    let status = unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu().try_into()?, &mut cores);
        libc::sched_setaffinity(0, size_of_val(&cores), &cores)
    };
    ensure!(status == 0, "could not choose a core: {}", io::Error::last_os_error());
    Ok(())
}

/// Runs `work` in a child process, whose exit code is 0 if it succeeds.
fn fork(work: impl FnOnce() -> Result<()>) -> Result<libc::pid_t> {
    // SAFETY: the child uses no lock that another thread of the test harness may hold, except the
    // allocator's, which glibc resets. It never returns to the harness.
    let child = unsafe { libc::fork() };
    ensure!(child >= 0, "could not fork: {}", io::Error::last_os_error());
    if child > 0 {
        return Ok(child);
    }
    let result = catch_unwind(AssertUnwindSafe(work));
    if let Ok(Err(error)) = &result {
        history::note(format_args!("{error:#}"));
    }
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(i32::from(!matches!(result, Ok(Ok(()))))) }
}

/// Waits for a child, or for any child with -1. Returns the child and its wait status.
fn wait(child: libc::pid_t) -> Result<(libc::pid_t, i32)> {
    let mut status = 0;
    // SAFETY: `status` is valid for writing.
    let child = unsafe { libc::waitpid(child, &mut status, 0) };
    ensure!(child > 0, "could not wait for a child: {}", io::Error::last_os_error());
    Ok((child, status))
}
