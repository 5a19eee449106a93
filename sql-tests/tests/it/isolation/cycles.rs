//! Random transactions during shard moves, checked for dependency cycles.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use cortex_sql_tests::{CortexServer, cycles, patience::await_value};

/// Returns the number of transactions that have no serial order.
fn count_unordered(level: &str) -> Result<usize> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    cycles::create(&mut client)?;
    let history = cycles::record(std::slice::from_ref(&server.target), level, || {
        for (from, to) in [(1, 2), (2, 1), (1, 2)] {
            thread::sleep(Duration::from_millis(1500));
            client.simple(&format!("SELECT cortex.move_slots('appended', {from}, {to})"))?;
        }
        await_value(&mut client, "SELECT sum(cardinality(items)) > 50 FROM appended", "t")
    })?;
    let n_committed = history.iter().filter(|it| it.is_committed()).count();
    println!("{level}: {n_committed} of {} transactions committed", history.len());
    ensure!(n_committed > 50, "only {n_committed} transactions committed");
    cycles::count_unordered(&mut client, &history)
}

#[test]
fn serializable_histories_have_no_cycle() -> Result<()> {
    ensure!(count_unordered("SERIALIZABLE")? == 0);
    Ok(())
}

/// REPEATABLE READ is SERIALIZABLE without validation.
#[test]
fn the_checker_finds_cycles_without_validation() -> Result<()> {
    ensure!(count_unordered("REPEATABLE READ")? > 0);
    Ok(())
}
