//! The operator's controls of a server process: limits, reload, health checks and shutdown.
//!
//! The binary calls `start` once. Without it, as in tests and simulations, the other functions do
//! nothing.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, LazyLock, OnceLock,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use cortex_cluster::clock::now_micros;
pub use cortex_http::health::Subject;
use cortex_http::{demo::Demo, health::NodeHealth, port::Site};
use cortex_session::reload::{CONFIGURATION, Configuration};
use cortex_shard_rpc::ServerConfig;
use cortex_system_catalog::monitoring::metrics::STARTED_MICROS;
use cortex_telemetry::say;
use cortex_wire::{
    listener::{Gate, PortSettings},
    login::hba::Rules,
    tls,
};
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    config::{ClusterNodeConfig, Config, GatewayConfig, NodeConfig, NodeTls, ProcessConfig},
    run::SqlPort,
};

/// The HTTP address of `cortexdb start`, `node` and `demo`.
pub const HTTP_DEFAULT: &str = "127.0.0.1:8432";

/// The configuration of a process, as far as this module applies or compares it.
pub struct Settings {
    process: ProcessConfig,
    data_dir: Option<PathBuf>,
    port: Option<SqlPort>,
    cluster_tls: Option<NodeTls>,
    is_insecure: bool,
    peer_timeout: Option<Duration>,
    /// The type of the process, as the metrics name it.
    kind: &'static str,
    /// The HTTP address without `--http`.
    http_default: Option<&'static str>,
    /// The settings that only a restart changes, by name.
    fixed: Vec<(&'static str, String)>,
}

impl Settings {
    pub fn of_start(config: &Config, process: ProcessConfig) -> Settings {
        let fixed =
            vec![("listen", config.listen.clone()), ("shards", format!("{:?}", config.shards))];
        let (data_dir, port) = (Some(config.data_dir.clone()), Some(config.into()));
        let (kind, http_default) = ("gateway", Some(HTTP_DEFAULT));
        Settings {
            process,
            data_dir,
            port,
            cluster_tls: None,
            is_insecure: false,
            peer_timeout: None,
            kind,
            http_default,
            fixed,
        }
    }

    pub fn of_gateway(config: &GatewayConfig, process: ProcessConfig) -> Settings {
        let fixed = vec![
            ("listen", config.listen.clone()),
            ("join", config.join.clone()),
            ("advertise", format!("{:?}", config.advertise)),
        ];
        let (port, cluster_tls) = (Some(config.into()), config.node_tls.clone());
        Settings {
            process,
            data_dir: None,
            port,
            cluster_tls,
            is_insecure: false,
            peer_timeout: None,
            kind: "gateway",
            http_default: None,
            fixed,
        }
    }

    pub fn of_node(config: &NodeConfig, process: ProcessConfig) -> Settings {
        let fixed = vec![
            ("listen", config.listen.clone()),
            ("join", format!("{:?}", config.join)),
            ("advertise", format!("{:?}", config.advertise)),
        ];
        let (data_dir, cluster_tls) = (Some(config.data_dir.clone()), config.tls.clone());
        Settings {
            process,
            data_dir,
            port: None,
            cluster_tls,
            is_insecure: false,
            peer_timeout: None,
            kind: "shard",
            http_default: None,
            fixed,
        }
    }

    pub fn of_cluster_node(config: &ClusterNodeConfig) -> Settings {
        let mut settings = Settings::of_node(&config.cluster, config.process.clone());
        settings.fixed.retain(|(name, _)| *name != "listen");
        settings.fixed.extend([
            ("listen", config.sql.listen.clone()),
            ("cluster_listen", config.cluster.listen.clone()),
            ("name", format!("{:?}", config.name)),
            ("zone", format!("{:?}", config.zone)),
        ]);
        Settings {
            port: Some(config.sql.clone()),
            is_insecure: config.is_insecure,
            peer_timeout: config.peer_timeout,
            kind: "gateway",
            http_default: Some(HTTP_DEFAULT),
            ..settings
        }
    }

    /// Sets `--insecure`, for a meta or shard process.
    pub fn with_insecure(self, is_insecure: bool) -> Settings {
        Settings { is_insecure, ..self }
    }

    /// Sets `--peer-timeout`, for a meta or shard process.
    pub fn with_peer_timeout(self, peer_timeout: Option<Duration>) -> Settings {
        Settings { peer_timeout, ..self }
    }

    /// Marks the settings as those of a meta process.
    pub fn of_meta(self) -> Settings {
        Settings { kind: "meta", ..self }
    }

    fn needing_restart(&self) -> Vec<(&'static str, String)> {
        let ProcessConfig { memory, temp_dir, health, http, unix_socket_dir, .. } = &self.process;
        let common = [
            ("data_dir", format!("{:?}", self.data_dir)),
            ("memory", format!("{memory:?}")),
            ("temp_dir", format!("{temp_dir:?}")),
            ("health", format!("{health:?}")),
            ("http", format!("{http:?}")),
            ("unix_socket_dir", format!("{unix_socket_dir:?}")),
            ("peer_timeout", format!("{:?}", self.peer_timeout)),
            ("insecure", self.is_insecure.to_string()),
            ("cluster_ca", self.cluster_tls.is_some().to_string()),
        ];
        self.fixed.iter().cloned().chain(common).collect()
    }

    fn port_settings(&self) -> Result<Option<PortSettings>> {
        let Some(port) = &self.port else { return Ok(None) };
        let rules = self.process.hba_file.as_ref().map(|it| Rules::load(it, port.tls.is_some()));
        Ok(Some(PortSettings {
            rules: rules.transpose()?.map(Arc::new),
            tls: port.tls.as_ref().map(tls::acceptor).transpose()?,
            end_point: port.tls.as_ref().map(tls::end_point).transpose()?.flatten(),
            connections_max: port.connections_max,
            n_reserved: self.process.n_reserved(port.connections_max)?,
            grace: self.process.drain_timeout.unwrap_or(port.shutdown_grace),
        }))
    }
}

struct Process {
    /// Reads the flags, the environment and the files again.
    load: Box<dyn Fn() -> Result<Settings> + Send + Sync>,
    started_with: Settings,
    /// The last configuration that was applied. Its lock serializes reloads.
    current: Mutex<ProcessConfig>,
    site: Arc<Site>,
    http_address: Option<SocketAddr>,
    reloaded_micros: AtomicI64,
}

static PROCESS: OnceLock<Process> = OnceLock::new();

/// Applies the limits, opens the HTTP port, and calls `load` again on each SIGHUP.
pub async fn start(load: impl Fn() -> Result<Settings> + Send + Sync + 'static) -> Result<()> {
    let mut hangups = signal(SignalKind::hangup()).context("could not install signal handlers")?;
    let settings = load()?;
    if let Some(bytes) = settings.process.memory {
        cortex_limits::process::set_limit(bytes);
    }
    // Turns huge pages off under a small limit, before shards allocate.
    cortex_limits::process::balance();
    if let Some(path) = &settings.process.temp_dir {
        cortex_limits::spill::prepare_directory(path)
            .with_context(|| format!("could not use {} for temporary files", path.display()))?;
    }
    if let Some(path) = settings.process.temp_dir.as_ref().or(settings.data_dir.as_ref()) {
        cortex_limits::spill::set_directory(path.clone());
    }
    LazyLock::force(&STARTED_MICROS);
    let site = Arc::new(Site { process: settings.kind, ..Site::default() });
    let http = settings.process.http_or(settings.http_default);
    // An address that both flags name serves all routes.
    let health = settings
        .process
        .health
        .as_deref()
        .filter(|it| settings.process.http.as_deref() != Some(it));
    if let Some(listen) = health {
        site.serve_health(listen).await?;
    }
    let http_address = match http {
        Some(listen) if settings.process.http.is_some() => site.serve(listen, true).await?,
        // The operator has not asked for the default port, so no error of it stops the start.
        Some(listen) => site
            .serve(listen, false)
            .await
            .inspect_err(|error| say(format_args!("{error:#}")))
            .unwrap_or_default(),
        None => None,
    };
    let current = Mutex::new(settings.process.clone());
    let (load, reloaded_micros) = (Box::new(load), AtomicI64::new(0));
    if PROCESS
        .set(Process { load, started_with: settings, current, site, http_address, reloaded_micros })
        .is_err()
    {
        bail!("the process is already running");
    }
    CONFIGURATION.get_or_init(|| Configuration { reload, reloaded_micros: self::reloaded_micros });
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            // `reload` has logged its error.
            let _ = reload();
        }
    });
    Ok(())
}

/// Reads the configuration, the login rules and the certificates again. After an error, which is
/// also logged, nothing has changed.
pub(crate) fn reload() -> Result<()> {
    let Some(process) = PROCESS.get() else { return Ok(()) };
    let mut current = process.current.lock();
    let reloaded = (process.load)().and_then(|settings| {
        let port = settings.port_settings()?;
        if let Some(tls) = &settings.cluster_tls {
            tls.clone().renew_process().map_err(|error| anyhow!(error))?;
        }
        if let Some((gate, port)) = process.site.gate.get().zip(port) {
            gate.configure(port);
        }
        Ok(settings)
    });
    let settings = reloaded
        .context("could not reload the configuration; the old one stays in use")
        .inspect_err(|error| say(format_args!("{error:#}")))?;
    let (old, new) = (process.started_with.needing_restart(), settings.needing_restart());
    for (name, _) in new.iter().filter(|setting| !old.contains(setting)) {
        say(format_args!("{name} cannot be changed without restarting the server"));
    }
    *current = settings.process;
    process.reloaded_micros.store(now_micros(), Ordering::Relaxed);
    say("reloaded the configuration and the certificates");
    Ok(())
}

/// Returns the time of the last reload, or 0.
pub(crate) fn reloaded_micros() -> i64 {
    PROCESS.get().map_or(0, |process| process.reloaded_micros.load(Ordering::Relaxed))
}

/// Returns the address of the HTTP port, if it is open.
pub fn http_address() -> Option<SocketAddr> {
    PROCESS.get()?.http_address
}

/// Adds the routes of the demo to the HTTP port.
pub fn offer_demo(demo: Arc<dyn Demo>) {
    PROCESS.get().inspect(|process| {
        process.site.demo.get_or_init(|| demo);
    });
}

/// Returns the configuration of a cluster port, with `--peer-timeout`.
pub(crate) fn server_config(tls: Option<NodeTls>) -> ServerConfig {
    let default = ServerConfig::new(String::new(), tls);
    let timeout = PROCESS.get().and_then(|it| it.started_with.peer_timeout);
    ServerConfig { keep_alive_timeout: timeout.unwrap_or(default.keep_alive_timeout), ..default }
}

/// Returns the directory of `--temp-dir`.
pub fn temp_dir() -> Option<PathBuf> {
    PROCESS.get()?.started_with.process.temp_dir.clone()
}

/// Returns the directory of `--unix-socket-dir`.
pub(crate) fn unix_socket_dir() -> Option<PathBuf> {
    PROCESS.get()?.started_with.process.unix_socket_dir.clone()
}

/// Returns true if the process was started with `--insecure`.
pub(crate) fn is_insecure() -> bool {
    PROCESS.get().is_some_and(|process| process.started_with.is_insecure)
}

/// Configures the SQL port, now and after each reload.
pub(crate) fn control_port(gate: &Gate) -> Result<()> {
    if let Some(process) = PROCESS.get()
        && let Some(port) = process.started_with.port_settings()?
    {
        process.site.gate.get_or_init(|| gate.clone()).configure(port);
    }
    Ok(())
}

/// Lets open transactions finish at shutdown. Under `cortexdb start` that would prolong an outage.
pub fn await_transactions() {
    PROCESS
        .get()
        .and_then(|process| process.site.gate.get())
        .inspect(|gate| gate.await_transactions());
}

/// Adds the replicas of a node to the health checks and metrics of its gateway.
pub(crate) fn report_node_health(node: NodeHealth) {
    PROCESS.get().inspect(|process| {
        process.site.health.node.get_or_init(|| node);
    });
}

/// Makes the health checks describe a process that has finished starting.
pub fn report_health(subject: Subject) {
    PROCESS.get().inspect(|process| process.site.health.set(Some(subject)));
}

/// Makes the health checks fail. With `waits`, also gives load balancers time to notice.
pub(crate) async fn announce_shutdown(waits: bool) {
    let Some(process) = PROCESS.get() else { return };
    process.site.health.set(None);
    let delay = process.current.lock().drain_delay;
    if waits && !delay.is_zero() {
        say(format_args!("health checks fail from now on; stopping in {} s", delay.as_secs()));
        tokio::time::sleep(delay).await;
    }
}

/// Makes the files that the process creates private to its user.
#[expect(unsafe_code, reason = "the standard library has no umask")]
pub fn keep_files_private() {
    // SAFETY: the call has no preconditions and cannot fail.
    unsafe { libc::umask(0o077) };
}
