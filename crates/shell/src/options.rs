//! Declares the flags of `cortexdb sql`.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, value_parser};

use crate::output::Format;

/// Flags of `cortexdb sql`.
// No `Debug`: a URL can hold a password.
#[derive(Args)]
// As in psql, `-h` names the host. As the help flag, it would end a script with status 0.
#[command(disable_help_flag = true)]
#[command(arg = Arg::new("help").long("help").action(ArgAction::Help).hide(true))]
pub struct Options {
    #[command(flatten)]
    pub(crate) login: LoginFlags,
    #[command(flatten)]
    pub(crate) scripts: Scripts,
    /// Output: table, csv or json
    #[arg(long, value_name = "NAME", default_value = "table", hide_possible_values = true)]
    pub(crate) format: Format,
    /// Omits column names and row counts
    #[arg(short = 't', long)]
    pub(crate) tuples_only: bool,
    /// Omits command tags such as INSERT 0 1
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Continues after a failed statement; the exit status is still 1
    #[arg(long)]
    pub(crate) keep_going: bool,
}

#[derive(Args, Default)]
pub(crate) struct LoginFlags {
    /// A postgres:// URL, a connection string or a database name
    #[arg(value_name = "URL")]
    pub url: Option<String>,
    /// Server [default: CORTEX_LISTEN, PGHOST:PGPORT or 127.0.0.1:5432]
    // With `env`, the program would add `-h` as a help flag. `login` reads the variable.
    #[arg(long, value_name = "HOST:PORT")]
    pub connect: Option<String>,
    /// Host, or directory of a Unix socket
    #[arg(short = 'h', long, value_name = "NAME", conflicts_with = "connect")]
    pub host: Option<String>,
    /// Port
    #[arg(short, long, value_name = "NUMBER", conflicts_with = "connect")]
    pub port: Option<u16>,
    /// Role [default: PGUSER or postgres]
    #[arg(short = 'U', long, value_name = "NAME")]
    pub user: Option<String>,
    /// Database [default: PGDATABASE or postgres]
    #[arg(short, long, value_name = "NAME")]
    pub database: Option<String>,
    /// PEM file with the CA of the server's certificate; requires TLS
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Never prompts for a password
    #[arg(short = 'w', long)]
    pub no_password: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Script {
    Command(String),
    File(PathBuf),
}

/// The values of `-c` and `-f` in the order of the command line, which derived code would lose.
pub(crate) struct Scripts(pub Vec<Script>);

impl Args for Scripts {
    fn augment_args(command: clap::Command) -> clap::Command {
        let repeated =
            |name, short| Arg::new(name).short(short).long(name).action(ArgAction::Append);
        let text = repeated("command", 'c').value_name("TEXT").allow_hyphen_values(true);
        let file = repeated("file", 'f').value_name("FILE").value_parser(value_parser!(PathBuf));
        command
            .arg(text.help("Runs statements or a backslash command, and exits; repeatable"))
            .arg(file.help("Runs a script, or standard input for -, and exits; repeatable"))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Scripts::augment_args(command)
    }
}

impl FromArgMatches for Scripts {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Scripts, clap::Error> {
        let indexes = |name| matches.indices_of(name).into_iter().flatten();
        let texts = matches.get_many("command").into_iter().flatten().cloned().map(Script::Command);
        let files = matches.get_many("file").into_iter().flatten().cloned().map(Script::File);
        let mut scripts: Vec<_> =
            indexes("command").zip(texts).chain(indexes("file").zip(files)).collect();
        scripts.sort_by_key(|(index, _)| *index);
        Ok(Scripts(scripts.into_iter().map(|(_, script)| script).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Scripts::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_files_keep_their_order() -> Result<(), clap::Error> {
        let arguments = ["sql", "-c", "-- a", "-f", "-", "-c", "b"];
        let command = Options::augment_args(clap::Command::new("sql"));
        let options = Options::from_arg_matches(&command.try_get_matches_from(arguments)?)?;
        let command = |text: &str| Script::Command(text.into());
        assert_eq!(options.scripts.0, [command("-- a"), Script::File("-".into()), command("b")]);
        Ok(())
    }
}
