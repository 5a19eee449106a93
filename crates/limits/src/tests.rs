use std::{fs, sync::Arc, time::Duration};

use super::*;
use crate::spill::{Space, TempFile};

const WAIT: Duration = Duration::from_secs(30);

fn spin() -> Result<(), Interrupt> {
    let begun = std::time::Instant::now();
    guard(|| {
        while begun.elapsed() < WAIT {
            poll();
        }
    })
}

#[tokio::test]
async fn loop_ends_at_the_deadline_and_later_checks_fail_too() {
    let monitor = Monitor::new(1 << 30);
    monitor.set_timeout(Some(Duration::from_millis(20)));
    let results = monitor.over(async { (spin(), check()) }).await;
    assert_eq!(results, (Err(Interrupt::Timeout), Err(Interrupt::Timeout)));
    assert_eq!(check(), Ok(()));
    monitor.restart();
    assert_eq!(monitor.over(async { check() }).await, Ok(()));
}

#[tokio::test]
async fn inner_guard_cannot_ignore_an_interrupt() {
    let monitor = Monitor::new(1 << 30);
    let work = async { guard(|| guard(|| reserve(2 << 30)).is_err()) };
    assert_eq!(monitor.over(work).await, Err(Interrupt::QueryMemory));
}

#[tokio::test]
async fn shielded_statement_is_not_interrupted() {
    let monitor = Monitor::new(1);
    monitor.stop(Interrupt::Canceled);
    monitor.shield(true);
    assert_eq!(monitor.over(async { guard(|| reserve(1 << 30)) }).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn long_poll_leaves_the_only_worker_to_other_tasks() {
    let monitor = Monitor::new(1 << 30);
    let stop = StopOnDrop(monitor.clone());
    let long = tokio::spawn(monitor.over(async {
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            drop(stop);
        });
        spin()
    }));
    assert_eq!(long.await.expect("no panic"), Err(Interrupt::Canceled));
}

#[test]
fn memory_is_the_lowest_limit_on_the_cgroup_path() {
    let v1 = "sys/fs/cgroup/memory/memory.limit_in_bytes";
    type Files<'a> = &'a [(&'a str, &'a str)];
    let cases: [(&str, Files<'_>, usize); 5] = [
        (
            "0::/\n",
            &[("sys/fs/cgroup/memory.max", "9000\n"), ("sys/fs/cgroup/memory.high", "8000\n")],
            8000,
        ),
        ("0::/\n", &[("sys/fs/cgroup/memory.max", "max\n")], 1_024_000),
        (
            "0::/system.slice/db.service\n",
            &[
                ("sys/fs/cgroup/system.slice/memory.max", "3000\n"),
                ("sys/fs/cgroup/system.slice/db.service/memory.max", "5000\n"),
                ("sys/fs/cgroup/other.slice/memory.max", "1\n"),
            ],
            3000,
        ),
        ("5:cpu:/a\n4:memory:/docker/abc\n", &[(v1, "7000\n")], 7000),
        ("4:memory:/\n", &[(v1, "9223372036854771712\n")], 1_024_000),
    ];
    for (groups, limits, expected) in cases {
        let root = tempfile::tempdir().expect("a directory");
        let system = [("proc/meminfo", "MemTotal:   1000 kB\n"), ("proc/self/cgroup", groups)];
        for (path, text) in system.iter().chain(limits) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, text).expect("written");
        }
        assert_eq!(machine::memory_below(root.path()), Some(expected), "{groups}");
    }
}

#[test]
fn used_memory_is_that_of_the_fullest_cgroup_or_the_machine() {
    let root = tempfile::tempdir().expect("a directory");
    let percent_with = |path: &str, text: &str| {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, text).expect("written");
        machine::used_percent_below(root.path())
    };
    assert_eq!(percent_with("proc/self/cgroup", "0::/a\n"), None);
    assert_eq!(percent_with("proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 70 kB\n"), Some(30));
    assert_eq!(percent_with("sys/fs/cgroup/memory.max", "1000\n"), Some(30));
    assert_eq!(percent_with("sys/fs/cgroup/memory.stat", "file 100\nanon 900\n"), Some(90));
}

#[test]
fn interleaved_files_keep_their_bytes_when_blocks_are_reused() {
    let space = Arc::new(Space::default());
    let bytes = |seed: usize| (0..50_001).map(|at| (at * seed % 251) as u8).collect::<Vec<_>>();
    let (mut kept, mut ranges) = (TempFile::new(space.clone()), Vec::new());
    for seed in 1..10 {
        let mut dropped = TempFile::new(space.clone());
        dropped.append(&bytes(100 + seed)).expect("written");
        ranges.push((seed, kept.append(&bytes(seed)).expect("written")));
        dropped.append(&bytes(200 + seed)).expect("written");
    }
    for (seed, range) in ranges {
        assert_eq!(kept.read(range).expect("read"), bytes(seed));
    }
}
