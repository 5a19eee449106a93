//! Parses the flags, loads the configuration and runs a command.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Result;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use cortex_functions::version;
use cortex_server::{
    backup,
    config::{
        AllGatewayFlags, BackupConfig, BackupFlags, BackupModeFlags, CertsFlags, CheckFlags,
        ClusterNodeConfig, ClusterNodeFlags, Config, DemoFlags, GatewayConfig, InitConfig,
        InitFlags, MetaFlags, MomentFlag, NodeConfig, NodeFlags, ProcessConfig, ReadyConfig,
        ReadyFlags, RecoverFlags, RestoreConfig, RestoreFlags, SessionFlags, ShardFlags,
        StartFlags, reject_url_arguments, with_short_help, without_empty_variables, wrong_variable,
    },
    process,
    process::{control, control::Settings},
    run,
};
use cortex_telemetry as telemetry;
use cortex_telemetry::say;

use crate::embedded;

/// Maximum wait for stuck threads at exit, for example on a hung disk.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// A sharded, PostgreSQL-compatible database.
#[derive(Parser)]
#[command(name = "cortexdb", args_conflicts_with_subcommands = true)]
#[command(override_usage = "cortexdb [COMMAND] [FLAGS]")]
// Without the blank line after the first, the help fits a terminal of 24 lines.
#[command(help_template = "{about}\n{usage-heading} {usage}\n\n{all-args}")]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: StartFlags,
}

#[derive(Subcommand)]
enum Command {
    /// Starts a gateway with embedded shards (the default command)
    Start(StartFlags),
    /// Starts a node of a cluster, which accepts clients and stores replicas
    Node(Box<ClusterNodeFlags>),
    /// Creates a replicated cluster from running nodes
    Init(InitFlags),
    /// Starts a meta process, which stores the membership, catalog and shard maps
    Meta(NodeFlags<MetaFlags>),
    /// Starts a shard process, which stores rows
    Shard(NodeFlags<ShardFlags>),
    /// Starts a gateway process, which accepts client connections
    Gateway(AllGatewayFlags),
    /// Starts a temporary replicated cluster with sample data and a light load
    Demo(DemoFlags),
    /// Exits with 0 if the process at an address is ready
    Ready(ReadyFlags),
    /// Creates a cluster CA and certificates for the processes
    Certs(CertsFlags),
    /// Runs SQL and CortexQL at a prompt, or from scripts
    Sql(Box<cortex_shell::Options>),
    /// Loads a CSV, JSON Lines or Parquet file, or copies a PostgreSQL database
    Import(Box<cortex_import::Options>),
    /// Backs up a running cluster into a directory or S3, once or continuously
    Backup {
        #[command(flatten)]
        flags: BackupFlags,
        #[command(flatten)]
        mode: BackupModeFlags,
    },
    /// Creates a new cluster from a backup
    Restore {
        #[command(flatten)]
        flags: RestoreFlags,
        #[command(flatten)]
        moment: MomentFlag,
    },
    /// Makes a stopped meta process the only one, after the others are permanently lost
    Recover(RecoverFlags),
    /// Verifies the data directory of a stopped process, and can salvage it
    Check(CheckFlags),
}

/// Runs the command line of this process. `commit` is the hash that `--version` prints.
pub fn main(commit: &'static str) -> ExitCode {
    control::keep_files_private();
    version::built_from(commit);
    let shown: &str = version::program().leak();
    let command = without_empty_variables(Cli::command().version(shown));
    // The top-level flags are those of `start`, whose help lists them.
    let command = command.mut_args(|arg| arg.hide(true)).mut_subcommands(with_short_help);
    let matches = command.clone().try_get_matches();
    let (cli, matches) = match matches.and_then(|it| Ok((Cli::from_arg_matches(&it)?, it))) {
        Ok(parsed) => parsed,
        Err(error) => {
            let Some(wrong) = wrong_variable(&command, &error) else { error.exit() };
            say(format_args!("cortexdb: {wrong}"));
            return ExitCode::FAILURE;
        }
    };
    let command = cli.command.unwrap_or(Command::Start(cli.flags));
    let log_filter = match command {
        // The demo stops and kills processes on purpose, and its console shows the effects.
        Command::Demo(_) => "error",
        // The report has each finding in words.
        Command::Check(_) => "off",
        // Log lines of the libraries would mix with the results.
        Command::Sql(_) => "off",
        _ => "warn,connections=info",
    };
    let ready = telemetry::init(log_filter).and_then(|()| reject_url_arguments(&matches));
    match ready.and_then(|()| run_command(command)) {
        Ok(code) => code,
        Err(error) if telemetry::is_json() => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
        Err(error) => {
            say(format_args!("cortexdb: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run_command(command: Command) -> Result<ExitCode> {
    match command {
        Command::Start(flags) => {
            serve(controlled(flags, load_start, |config| run::run(config, embedded::open)))?
        }
        Command::Node(flags) => serve(controlled(*flags, load_node, crate::process::node::run))?,
        Command::Init(flags) => serve(process::init::run(InitConfig::load(flags)?))?,
        Command::Meta(flags) => serve(controlled(flags, load_meta, process::meta::run))?,
        Command::Shard(flags) => serve(controlled(flags, load_shard, process::shard::run))?,
        Command::Gateway(flags) => {
            serve(controlled(flags, load_gateway, crate::process::gateway::run))?
        }
        Command::Demo(flags) => serve(crate::process::demo::run(flags))?,
        Command::Certs(flags) => process::certs::run(&flags)?,
        Command::Sql(options) => return Ok(cortex_shell::run(*options)),
        Command::Import(options) => serve(cortex_import::run(*options))?,
        Command::Backup { flags, mode } => {
            serve(backup::save::run_in_mode(BackupConfig::load(flags)?, mode))?
        }
        Command::Restore { flags, moment } => {
            serve(backup::restore::run_to(RestoreConfig::new(flags), moment.to))?
        }
        Command::Recover(flags) => serve(process::recover::run(flags))?,
        Command::Check(flags) => serve(process::check::run(flags))?,
        Command::Ready(flags) => {
            let config = ReadyConfig::load(flags)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            return Ok(runtime.block_on(process::ready::run(config)));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a server whose configuration `load` reads, at the start and for each reload.
async fn controlled<F: Clone + Send + Sync + 'static, C: 'static>(
    flags: F,
    load: fn(F) -> Result<(C, Settings)>,
    run: impl AsyncFnOnce(C) -> Result<()>,
) -> Result<()> {
    let (config, _) = load(flags.clone())?;
    control::start(move || Ok(load(flags.clone())?.1)).await?;
    run(config).await
}

fn load_start(flags: StartFlags) -> Result<(Config, Settings)> {
    let file = flags.own.config.as_deref();
    let process = ProcessConfig::load(flags.process, flags.health.health, flags.sessions, file)?;
    let config = Config::load(flags.own)?;
    Ok((config.clone(), Settings::of_start(&config, process)))
}

fn load_node(flags: ClusterNodeFlags) -> Result<(ClusterNodeConfig, Settings)> {
    let config = ClusterNodeConfig::load(flags)?;
    Ok((config.clone(), Settings::of_cluster_node(&config)))
}

fn load_gateway(flags: AllGatewayFlags) -> Result<(GatewayConfig, Settings)> {
    let (health, file) = (flags.own.health.clone(), flags.own.cluster.config.as_deref());
    let process = ProcessConfig::load(flags.process, health, flags.sessions, file)?;
    let config = GatewayConfig::load(flags.own)?;
    Ok((config.clone(), Settings::of_gateway(&config, process)))
}

fn load_meta(flags: NodeFlags<MetaFlags>) -> Result<(NodeConfig, Settings)> {
    let (config, settings) =
        load_member(flags.own.cluster.config.clone(), flags, NodeConfig::meta)?;
    Ok((config, settings.of_meta()))
}

fn load_shard(flags: NodeFlags<ShardFlags>) -> Result<(NodeConfig, Settings)> {
    load_member(flags.own.cluster.config.clone(), flags, NodeConfig::shard)
}

fn load_member<Own: clap::Args>(
    file: Option<PathBuf>,
    flags: NodeFlags<Own>,
    load: fn(Own) -> Result<NodeConfig>,
) -> Result<(NodeConfig, Settings)> {
    let (health, file) = (flags.health.health, file.as_deref());
    let process = ProcessConfig::load(flags.process, health, SessionFlags::default(), file)?;
    let config = load(flags.own)?;
    let settings = Settings::of_node(&config, process)
        .with_insecure(flags.insecure.load(file)?)
        .with_peer_timeout(flags.peer_timeout.load(file)?);
    Ok((config, settings))
}

/// Runs a process from start to stop.
fn serve(process: impl Future<Output = Result<()>>) -> Result<()> {
    cortex_limits::threads::set_hooks(cortex_allocator::begin_thread, cortex_allocator::end_thread);
    cortex_limits::process::set_purge(cortex_allocator::purge);
    let runtime = cortex_limits::threads::runtime("cortexdb").build()?;
    let result = runtime.block_on(process);
    runtime.shutdown_timeout(END_TIMEOUT);
    result
}
