//! `cortexdb demo`: a temporary Raft cluster with sample data, a light load and a leader to kill.
//!
//! Three nodes are children of this process. It is a further gateway, so that the console survives
//! the loss of any node.

mod load;
mod nodes;

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use cortex_server::{
    config::{DemoFlags, GatewayConfig, ProcessConfig},
    process::{
        control,
        control::{HTTP_DEFAULT, Settings},
    },
    run::{Signals, console_url, reachable},
};
use cortex_telemetry::say;

use self::{load::Load, nodes::Nodes};
use super::gateway;

const LISTEN_DEFAULT: &str = "127.0.0.1:5432";
const CONNECTIONS_MAX: usize = 100;

/// Runs until Ctrl-C or SIGTERM, and then deletes all data.
pub async fn run(flags: DemoFlags) -> Result<()> {
    let listen = match flags.listen {
        Some(listen) => listen,
        None if std::net::TcpListener::bind(LISTEN_DEFAULT).is_ok() => LISTEN_DEFAULT.to_owned(),
        None => nodes::free_address()?,
    };
    let address = tokio::net::lookup_host(&listen).await.ok().and_then(|mut it| it.next());
    let address = address.with_context(|| format!("could not resolve {listen}"))?;
    let mut signals = Signals::new()?;
    let nodes = Arc::new(Nodes::start()?);
    say(format_args!(
        "starting a demo cluster in {}; Ctrl-C deletes it",
        nodes.directory().display()
    ));
    tokio::select! {
        created = nodes.init() => created.context("could not create the cluster")?,
        () = signals.next() => return Ok(()),
    }
    let config = GatewayConfig {
        listen,
        advertise: None,
        join: nodes.join_list(),
        read_only: false,
        health: None,
        connections_max: CONNECTIONS_MAX,
        tls: None,
        node_tls: None,
        shutdown_grace: Duration::ZERO,
        initial_password: None,
    };
    let process = ProcessConfig {
        http: flags.http.or(Some(HTTP_DEFAULT.to_owned())),
        ..ProcessConfig::default()
    };
    let fixed = config.clone();
    control::start(move || Ok(Settings::of_gateway(&fixed, process.clone()))).await?;
    let load = Load::new(reachable(address), nodes.clone());
    control::offer_demo(Arc::new(load.clone()));
    let shop = async {
        load.set_up().await.context("could not load the sample data")?;
        let console =
            control::http_address().map(|it| format!(": open {}", console_url(it, false)));
        for (title, sql) in load::examples() {
            say(format_args!("-- {title}\n{sql}\n"));
        }
        say(format_args!("the demo is ready{}", console.unwrap_or_default()));
        load.run().await;
        Ok(())
    };
    let result = tokio::select! {
        served = gateway::run(config) => served,
        failed = shop => failed,
    };
    nodes.stop();
    result
}
