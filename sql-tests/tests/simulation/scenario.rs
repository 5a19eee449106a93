//! The run of one seed: a few workloads under faults, then healing, then the final checks.

use std::time::Duration;

use anyhow::Result;
use futures::future::{join_all, join3};

use crate::{
    client::Client,
    cluster::{self, eventually},
    directory_faults, faults,
    workloads::{self, Workload},
    world::{clock, history, process::Layout, random, tasks::sleep},
};

pub async fn run() -> Result<()> {
    run_beside(Layout::Processes, async |workloads| {
        // Two voters do not tolerate a lost disk.
        if random::one_in(4) && !workloads.contains(&workloads::membership::NAME) {
            directory_faults::damage_and_repair().await?;
        }
        Ok(())
    })
    .await
}

/// `operator` receives the names of the workloads, and runs beside them.
pub async fn run_beside(
    layout: Layout,
    operator: impl AsyncFnOnce(&[&str]) -> Result<()>,
) -> Result<()> {
    // Few workloads at a time leave room for the faults to hit each of them where it matters.
    let mut workloads = workloads::of(layout);
    let n_kept = random::within(1..4) as usize;
    while workloads.len() > n_kept {
        workloads.remove(random::within(0..workloads.len() as u64) as usize);
    }
    run_workloads(workloads, operator).await
}

pub async fn run_workloads(
    workloads: Vec<Box<dyn Workload>>,
    operator: impl AsyncFnOnce(&[&str]) -> Result<()>,
) -> Result<()> {
    let duration = workloads.iter().map(|workload| workload.duration()).max();
    let end = clock::now() + duration.unwrap_or_default();
    let targets: Vec<_> = workloads.iter().flat_map(|it| it.critical_shards()).copied().collect();

    let names: Vec<_> = workloads.iter().map(|workload| workload.name()).collect();
    history::note(format_args!("workloads: [{}]", names.join(", ")));

    let clients = workloads.iter().flat_map(|workload| {
        (0..workload.n_clients()).map(|number| run_client(&**workload, number, end))
    });
    let faults = async {
        let n_sources = random::pick(&[1, 1, 2]);
        let sources = (0..n_sources).map(|_| faults::inject_until(end, &targets));
        join3(join_all(sources), faults::jump_clocks_until(end), sleep(end - clock::now())).await;
        faults::heal();
    };
    join3(join_all(clients), faults, operator(&names)).await.2?;

    history::note("checking");
    let mut client = Client::of_any_gateway("check");
    for workload in &workloads {
        eventually("check the data", async || workload.check(&mut client).await).await?;
    }
    cluster::check_serving().await
}

async fn run_client(workload: &dyn Workload, number: usize, end: Duration) {
    let mut client = Client::of_any_gateway(&format!("{}-{number}", workload.name()));
    while clock::now() < end {
        sleep(random::millis(20..400)).await;
        // Errors are expected under faults. The workload has recorded what they mean.
        drop(workload.step(&mut client).await);
    }
}
