//! `cortexdb`: flags → config → run.

mod allocator;

use std::{io::IsTerminal, process::ExitCode, time::Duration};

use anyhow::Result;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use cortex_functions::version;
use cortex_gateway::{
    backup,
    config::{
        BackupConfig, BackupFlags, CertsFlags, Config, Flags, GatewayConfig, GatewayFlags,
        MetaFlags, NodeConfig, ReadyConfig, ReadyFlags, RecoverFlags, RestoreConfig, RestoreFlags,
        ShardFlags, with_short_help, without_empty_variables, wrong_variable,
    },
    embedded, roles,
    run::{self, say},
};
use tracing_subscriber::EnvFilter;

/// Binding and planning recurse over the statement. Only what is used of a stack takes memory.
const STACK_BYTES: usize = 32 << 20;
/// Threads that are stuck (a disk that hangs) do not keep the process from ending.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// With mimalloc, a COPY takes a fifth less CPU time than with the allocator of glibc.
#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

/// A database cluster that any Postgres client can use.
#[derive(Parser)]
#[command(name = "cortexdb", args_conflicts_with_subcommands = true)]
#[command(override_usage = "cortexdb [COMMAND] [FLAGS]")]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Subcommand)]
enum Command {
    /// Starts a gateway with embedded shards; this is also what happens without a command
    Start(Flags),
    /// Starts the process of a cluster that knows its members, its catalog and where rows are
    Meta(MetaFlags),
    /// Starts a process of a cluster that holds rows
    Shard(ShardFlags),
    /// Starts a process of a cluster that clients connect to
    Gateway(GatewayFlags),
    /// Exits with 0 if the process at an address serves
    Ready(ReadyFlags),
    /// Makes a cluster's authority and certificates for its processes
    Certs(CertsFlags),
    /// Copies a running cluster into a folder
    Backup(BackupFlags),
    /// Makes a cluster of a backup
    Restore(RestoreFlags),
    /// Makes a stopped meta process the only one, after the others are permanently lost
    Recover(RecoverFlags),
}

fn main() -> ExitCode {
    version::built_from(cortex_commit::commit!());
    let shown: &str = version::program().leak();
    let command = without_empty_variables(Cli::command().version(shown));
    // Without a command they are those of `start`, whose help has them.
    let command = command.mut_args(|arg| arg.hide(true)).mut_subcommands(with_short_help);
    let cli = match command.clone().try_get_matches().and_then(|it| Cli::from_arg_matches(&it)) {
        Ok(cli) => cli,
        Err(error) => {
            let Some(wrong) = wrong_variable(&command, &error) else { error.exit() };
            say(format_args!("cortexdb: {wrong}"));
            return ExitCode::FAILURE;
        }
    };
    let filter = EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| EnvFilter::new("warn,connections=info"));
    let out = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Colours are for people, not for files.
    out.with_ansi(std::io::stderr().is_terminal()).init();
    let command = cli.command.unwrap_or(Command::Start(cli.flags));
    match run_command(command) {
        Ok(code) => code,
        Err(error) => {
            say(format_args!("cortexdb: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run_command(command: Command) -> Result<ExitCode> {
    match command {
        Command::Start(flags) => serve(run::run(Config::load(flags)?, embedded::open))?,
        Command::Meta(flags) => serve(roles::meta::run(NodeConfig::meta(flags)?))?,
        Command::Shard(flags) => serve(roles::shard::run(NodeConfig::shard(flags)?))?,
        Command::Gateway(flags) => serve(roles::gateway::run(GatewayConfig::load(flags)?))?,
        Command::Certs(flags) => roles::certs::run(&flags)?,
        Command::Backup(flags) => serve(backup::save::run(BackupConfig::load(flags)?))?,
        Command::Restore(flags) => serve(backup::restore::run(RestoreConfig::new(flags)))?,
        Command::Recover(flags) => serve(roles::recover::run(flags))?,
        Command::Ready(flags) => {
            let config = ReadyConfig::load(flags)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            return Ok(runtime.block_on(roles::ready::run(config)));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a process from start to stop.
fn serve(process: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("cortexdb")
        .thread_stack_size(STACK_BYTES)
        .on_thread_start(allocator::begin_thread)
        .on_thread_stop(allocator::end_thread)
        .build()?;
    let result = runtime.block_on(process);
    runtime.shutdown_timeout(END_TIMEOUT);
    result
}
