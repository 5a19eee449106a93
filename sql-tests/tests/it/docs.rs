//! Checks the documentation against the program.
//!
//! - Each `sql` block runs in psql. If a `text` block follows, it must equal psql's output.
//!   Otherwise no statement may fail. All blocks of a page share one session, and
//!   `UPDATE_EXPECT=1` writes the output into the page.
//! - Commands in `sh` blocks run in order (`shell`), and so do the tutorials (`python`,
//!   `typescript`).
//! - Tables of settings and flags are compared with the program, in both directions. So are the
//!   functions and views of docs/reference.md (`sql_reference`).
//! - Statements that COMPAT.md lists as rejected must fail with the listed SQLSTATE.
//! - Links, file paths and `cortex` names must exist (`references`).

pub(crate) mod python;
mod references;
mod shell;
mod sql_reference;
mod typescript;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use cortex_gateway::config::{
    AllGatewayFlags, BackupFlags, BackupModeFlags, CertsFlags, CheckFlags, ClusterNodeFlags,
    DemoFlags, InitFlags, MetaFlags, MomentFlag, NodeFlags, ReadyFlags, RecoverFlags, RestoreFlags,
    ShardFlags, StartFlags,
};
use cortex_sql_tests::{Client, ClientError, CortexServer, KillAtEnd, client::Target};

use crate::clients::{client, psql_program};

/// Separates the output of two blocks.
const MARK: &str = "-- the next block --";

/// Time limit for the examples of one page, generous enough for a debug build on a busy machine.
const EXAMPLES_TIMEOUT: Duration = Duration::from_secs(300);

/// A function that adds its flags to a command.
type GivesFlags = fn(clap::Command) -> clap::Command;

/// The program's subcommands, each with the function that adds its flags.
pub(crate) const COMMANDS: [(&str, GivesFlags); 13] = [
    ("start", StartFlags::augment_args),
    ("node", ClusterNodeFlags::augment_args),
    ("init", InitFlags::augment_args),
    ("meta", NodeFlags::<MetaFlags>::augment_args),
    ("shard", NodeFlags::<ShardFlags>::augment_args),
    ("gateway", AllGatewayFlags::augment_args),
    ("demo", DemoFlags::augment_args),
    ("ready", ReadyFlags::augment_args),
    ("certs", CertsFlags::augment_args),
    ("backup", |it| BackupModeFlags::augment_args(BackupFlags::augment_args(it))),
    ("restore", |it| MomentFlag::augment_args(RestoreFlags::augment_args(it))),
    ("recover", RecoverFlags::augment_args),
    ("check", CheckFlags::augment_args),
];

fn path_of(page: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)
}

/// Reads a page. `name` is relative to the repository root.
pub(crate) fn page(name: &str) -> Result<String> {
    std::fs::read_to_string(path_of(name)).with_context(|| name.to_owned())
}

/// Returns the text between a second-level heading and the next one.
pub(crate) fn section<'a>(text: &'a str, heading: &str) -> Result<&'a str> {
    let (_, behind) = text.split_once(&format!("\n## {heading}\n")).context("no such heading")?;
    Ok(behind.split("\n## ").next().unwrap_or(behind))
}

/// Returns the fenced code blocks of a language.
pub(crate) fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let parts = text.split("```").skip(1).step_by(2);
    parts.filter_map(|part| part.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Returns the lines of all `sh` blocks, without comments and with continuation lines joined.
pub(crate) fn shell_lines(text: &str) -> Vec<String> {
    let text = blocks(text, "sh").concat().replace("\\\n", " ");
    let without_comment = |line: &str| line.split(" #").next().unwrap_or(line).trim().to_owned();
    text.lines().map(without_comment).collect()
}

/// Returns the inline code spans.
fn codes(text: &str) -> Vec<String> {
    text.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Waits for a process to exit. Kills it and fails after `EXAMPLES_TIMEOUT`.
fn wait_for_exit(mut child: KillAtEnd) -> Result<ExitStatus> {
    let started = Instant::now();
    loop {
        if let Some(status) = child.0.try_wait()? {
            return Ok(status);
        }
        ensure!(started.elapsed() < EXAMPLES_TIMEOUT, "the examples timed out");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Returns psql's output for each script, with errors interleaved as on a terminal.
fn shown(target: &Target, texts: &[&str]) -> Result<Vec<String>> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("shown");
    let output = File::create(&path)?;
    let mut child = client(psql_program(), target)
        .args(["-X", "-P", "pager=off"])
        .stdin(Stdio::piped())
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    let mut input = child.stdin.take().context("psql's input")?;
    for text in texts {
        writeln!(input, "{text}\n\\echo '{MARK}'")?;
    }
    drop(input);
    ensure!(wait_for_exit(KillAtEnd(child))?.success(), "psql failed");
    let shown = std::fs::read_to_string(path)?;
    let answers = shown.split(&format!("{MARK}\n")).map(trimmed).collect::<Vec<_>>();
    ensure!(answers.len() == texts.len() + 1, "{} answers: {shown}", answers.len());
    Ok(answers.into_iter().take(texts.len()).collect())
}

/// Removes trailing whitespace from each line, as editors do.
fn trimmed(text: &str) -> String {
    let lines: Vec<&str> = text.trim().lines().map(str::trim_end).collect();
    // Keep the indentation of the first line.
    let indent = text.trim_start_matches('\n').chars().take_while(|c| *c == ' ').count();
    format!("{}{}", " ".repeat(indent), lines.join("\n"))
}

/// Masks times of day, intervals and column widths, which differ between runs.
fn without_times(text: &str) -> String {
    let word = |word: &str| match word {
        _ if word.bytes().filter(|byte| *byte == b':').count() == 2
            && word.starts_with(|c: char| c.is_ascii_digit()) =>
        {
            "time".to_owned()
        }
        _ if word.len() > 2 && word.bytes().all(|byte| byte == b'-') => "---".to_owned(),
        _ => word.to_owned(),
    };
    let lines = text.lines().map(|line| {
        let words: Vec<String> = line.split_whitespace().map(word).collect();
        words.join(" ")
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Runs the SQL examples of a page on a new server.
pub(crate) fn examples_run(name: &str) -> Result<()> {
    examples_run_in(name, &page(name)?, &[])
}

/// Runs the SQL examples of a part of a page on a new server, after the setup statements `before`.
fn examples_run_in(name: &str, text: &str, before: &[&str]) -> Result<()> {
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    for sql in before {
        client.simple(sql).with_context(|| (*sql).to_owned())?;
    }
    examples_run_on(name, text, &server.target)
}

/// Runs the SQL examples of a part of a page on an existing database.
pub(crate) fn examples_run_on(name: &str, text: &str, target: &Target) -> Result<()> {
    let inputs = blocks(text, "sql");
    ensure!(!inputs.is_empty(), "{name} has no examples");
    if Command::new(psql_program()).arg("--version").output().is_err() {
        return cortex_sql_tests::skip("psql is not installed");
    }
    let answers = shown(target, &inputs)?;
    let mut written = String::new();
    let mut rest = text;
    for (input, answer) in inputs.iter().zip(&answers) {
        let block = format!("```sql\n{input}```\n");
        let (before, behind) = rest.split_once(&block).context("a block")?;
        written += before;
        written += &block;
        rest = behind;
        let Some(block) = behind.strip_prefix("```text\n") else {
            ensure!(!answer.contains("ERROR:"), "{name}: {input}\n{answer}");
            continue;
        };
        let (old, behind) = block.split_once("```\n").context("the end of an answer")?;
        let is_same = without_times(old) == without_times(answer);
        writeln!(written, "```text\n{}\n```", if is_same { old.trim_end() } else { answer })?;
        rest = behind;
    }
    written += rest;
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(path_of(name), page(name)?.replace(text, &written))?;
    } else if let Some((old, new)) = text.lines().zip(written.lines()).find(|(old, new)| old != new)
    {
        bail!("{name}: {old}\npsql shows: {new}\nUPDATE_EXPECT=1 updates the page");
    }
    Ok(())
}

#[test]
fn examples_of_the_readme_run() -> Result<()> {
    examples_run("README.md")
}

#[test]
fn privilege_examples_match_their_output() -> Result<()> {
    examples_run("docs/privileges.md")
}

#[test]
fn routine_examples_match_their_output() -> Result<()> {
    examples_run("docs/routines.md")
}

#[test]
fn text_search_examples_match_their_output() -> Result<()> {
    examples_run("docs/text-search.md")
}

#[test]
fn monitoring_examples_match_their_output() -> Result<()> {
    examples_run("docs/monitoring.md")
}

#[test]
fn examples_of_the_settings_run() -> Result<()> {
    examples_run("docs/settings.md")
}

#[test]
fn statistics_examples_match_their_output() -> Result<()> {
    examples_run("docs/statistics.md")
}

#[test]
fn shard_key_examples_match_their_output() -> Result<()> {
    examples_run("docs/shard-keys.md")
}

#[test]
fn shuffle_examples_match_their_output() -> Result<()> {
    examples_run("docs/shuffles.md")
}

#[test]
fn partition_examples_match_their_output() -> Result<()> {
    examples_run("docs/partitions.md")
}

#[test]
fn range_examples_match_their_output() -> Result<()> {
    examples_run("docs/ranges.md")
}

#[test]
fn system_column_examples_match_their_output() -> Result<()> {
    examples_run("docs/system-columns.md")
}

#[test]
fn newer_syntax_examples_match_their_output() -> Result<()> {
    examples_run("docs/newer-syntax.md")
}

#[test]
fn ttl_examples_match_their_output() -> Result<()> {
    examples_run("docs/ttl.md")
}

#[test]
fn logical_replication_examples_match_their_output() -> Result<()> {
    examples_run("docs/logical-replication.md")
}

#[test]
fn examples_of_collations_and_large_objects_run() -> Result<()> {
    examples_run("docs/collations.md")?;
    examples_run("docs/large-objects.md")
}

#[test]
fn examples_of_migrating_run() -> Result<()> {
    examples_run("docs/migrating.md")
}

/// Runs the CortexDB statements in the tables that compare CortexDB with other systems.
#[test]
fn statements_in_the_tables_of_migrating_run() -> Result<()> {
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE orders (tenant_id bigint, id bigint, PRIMARY KEY (tenant_id, id))
             WITH (shard_by = 'hash(tenant_id)');
         CREATE TABLE documents (id bigint PRIMARY KEY, embedding vector(3));
         CREATE SCHEMA crm;
         CREATE TABLE crm.people (id int PRIMARY KEY)",
    )?;
    let mut n_statements = 0;
    for row in page("docs/migrating.md")?.lines().filter_map(cells) {
        let ours = row.last().map(|cell| codes(cell)).unwrap_or_default();
        for sql in ours.iter().filter(|it| it.starts_with("ALTER ") || it.starts_with("SELECT ")) {
            // Adding a shard needs a cluster of processes, so `cluster::manual` tests it.
            if !sql.contains("'host:") {
                client.simple(sql).with_context(|| sql.clone())?;
                n_statements += 1;
            }
        }
    }
    ensure!(n_statements > 2, "{n_statements} statements");
    Ok(())
}

#[test]
fn rows_move_as_the_operations_say() -> Result<()> {
    let before = [
        "CREATE TABLE events (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')",
        "INSERT INTO events SELECT generate_series(1, 1000)",
        "CREATE TABLE log (at date PRIMARY KEY) SHARD BY RANGE (at)",
        "INSERT INTO log VALUES ('2025-12-31'), ('2026-01-01')",
        "CREATE SCHEMA crm",
        "CREATE TABLE crm.people (id int PRIMARY KEY)",
    ];
    let text = page("docs/operations.md")?;
    examples_run_in("docs/operations.md", section(&text, "Moving rows")?, &before)
}

#[test]
fn queries_and_settings_of_the_operations_page_exist() -> Result<()> {
    let text = page("docs/operations.md")?;
    let server = CortexServer::start(2)?;
    for heading in ["Upgrades", "The log"] {
        examples_run_on("docs/operations.md", section(&text, heading)?, &server.target)?;
    }
    Ok(())
}

/// Splits a row of a Markdown table into its cells.
fn cells(line: &str) -> Option<Vec<&str>> {
    let cells = line.strip_prefix('|')?.strip_suffix('|')?.split('|');
    Some(cells.map(str::trim).collect())
}

/// Maps the name in each row's first cell to the other cells, for names that pass `is_wanted`.
fn rows(text: &str, is_wanted: impl Fn(&str) -> bool) -> Result<BTreeMap<String, Vec<String>>> {
    let mut rows = BTreeMap::new();
    for row in text.lines().filter_map(cells) {
        let [name, others @ ..] = row.as_slice() else { continue };
        if let Some(name) = codes(name).pop().filter(|name| is_wanted(name)) {
            let others = others.iter().map(|cell| (*cell).to_owned()).collect();
            ensure!(rows.insert(name.clone(), others).is_none(), "{name} is listed twice");
        }
    }
    Ok(rows)
}

/// Formats a value as SHOW does: `86400000` becomes `1d`.
fn printed(client: &mut Client, name: &str, value: &str) -> Result<String> {
    let reply = client.simple(&format!("SELECT set_config('{name}', '{value}', true)"))?;
    reply.text().into_iter().flatten().flatten().next().context("a value")
}

/// Returns the default and the accepted values of each setting, formatted as on the page.
fn settings(client: &mut Client) -> Result<BTreeMap<String, [Vec<String>; 2]>> {
    let rows = client.simple(
        "SELECT name, boot_val, vartype, min_val, max_val, array_to_string(enumvals, ',')
         FROM pg_settings
         WHERE name LIKE 'cortex.%' OR name LIKE 'hnsw.%' OR name = 'ivfflat.probes'",
    )?;
    let mut settings = BTreeMap::new();
    for row in rows.text() {
        let [Some(name), Some(default), Some(kind), min, max, words] = row.as_slice() else {
            bail!("{row:?}");
        };
        let mut values = match (kind.as_str(), words) {
            ("bool", _) => vec!["on".to_owned(), "off".to_owned()],
            (_, Some(words)) => words.split(',').map(str::to_owned).collect(),
            _ => Vec::new(),
        };
        // `i64::MAX` means that there is no upper limit.
        let is_bound = |value: &&String| value.parse() != Ok(i64::MAX);
        for bound in [min, max].into_iter().flatten().filter(is_bound) {
            values.push(printed(client, name, bound)?);
        }
        let default = printed(client, name, default)?;
        settings.insert(name.clone(), [vec![default], values]);
    }
    Ok(settings)
}

#[test]
fn the_settings_page_has_each_setting_with_its_default_and_values() -> Result<()> {
    let is_ours = |name: &str| {
        name.starts_with("cortex.") || name.starts_with("hnsw.") || name == "ivfflat.probes"
    };
    let mut written = BTreeMap::new();
    for (name, cells) in rows(&page("docs/settings.md")?, is_ours)? {
        let [default, values, meaning] = cells.as_slice() else {
            bail!("{name} has {} cells", cells.len() + 1);
        };
        ensure!(!meaning.is_empty(), "{name} has no meaning");
        let default = if default.trim() == "empty" { vec![String::new()] } else { codes(default) };
        written.insert(name, [default, codes(values)]);
    }
    let server = CortexServer::start(1)?;
    let settings = settings(&mut server.connect()?)?;
    for name in written.keys().chain(settings.keys()) {
        let (page, server) = (written.get(name), settings.get(name));
        ensure!(page == server, "{name}: docs/settings.md says {page:?}, the server {server:?}");
    }
    Ok(())
}

#[test]
fn settings_of_postgresql_are_taken_as_the_page_says() -> Result<()> {
    let text = page("docs/settings.md")?;
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let (mut n_refused, mut n_idle) = (0, 0);
    for row in section(&text, "PostgreSQL's settings")?.lines().filter_map(cells) {
        let [names, meaning] = row.as_slice() else { continue };
        for name in codes(names) {
            if meaning.contains("0A000") {
                let found = client.simple(&format!("SET {name} = impossible"));
                let is_refused = matches!(&found, Err(error) if error.code() == Some("0A000"));
                ensure!(is_refused, "{name}: {found:?}");
                n_refused += 1;
            } else if meaning.contains("NOTICE") {
                let value = client.simple(&format!("SHOW {name}"))?.text();
                let value = value.into_iter().flatten().flatten().next().context("a value")?;
                client.notices.clear();
                client.simple(&format!("SET {name} = '{value}'"))?;
                let is_said = client.notices.iter().any(|it| it.contains("has no effect"));
                ensure!(is_said, "{name}: {:?}", client.notices);
                n_idle += 1;
            }
        }
    }
    ensure!(n_refused > 5 && n_idle > 5, "{n_refused} and {n_idle} settings");
    Ok(())
}

/// A command-line flag as the program declares it.
struct Flag {
    variable: Option<String>,
    /// The default named in the help text, or else clap's default value.
    default: Option<String>,
}

impl Flag {
    fn of(arg: &clap::Arg) -> Flag {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let told = help.split_once("[default: ").and_then(|(_, rest)| rest.strip_suffix(']'));
        let own = arg.get_default_values().first().map(|it| it.to_string_lossy().into_owned());
        // A switch is off by default, which the page does not list.
        let own = own.filter(|_| arg.get_action().takes_values());
        Flag {
            variable: arg.get_env().map(|name| name.display().to_string()),
            default: told.map(str::to_owned).or(own),
        }
    }
}

/// Returns the flags of each subcommand.
fn flags() -> BTreeMap<&'static str, BTreeMap<String, Flag>> {
    let flag = |arg: &clap::Arg| Some((format!("--{}", arg.get_long()?), Flag::of(arg)));
    let of = |(name, add): (&'static str, fn(clap::Command) -> clap::Command)| {
        (name, add(clap::Command::new(name)).get_arguments().filter_map(flag).collect())
    };
    COMMANDS.into_iter().map(of).collect()
}

#[test]
fn the_settings_page_has_each_flag_with_its_variable_and_default() -> Result<()> {
    let written = rows(&page("docs/settings.md")?, |name| name.starts_with("--"))?;
    let mut unknown: BTreeSet<&String> = written.keys().collect();
    let flags = flags();
    for (flag, said) in flags.values().flatten() {
        let cells = written.get(flag).with_context(|| format!("{flag} is not on the page"))?;
        let [variable, default, _] = cells.as_slice() else { bail!("{flag}: {cells:?}") };
        let listed = codes(variable);
        ensure!(
            said.variable.as_ref().map_or(listed.is_empty(), |it| listed.contains(it)),
            "{flag}: {variable}"
        );
        // The default can differ between subcommands. The page lists all of them.
        let default = default.replace('`', "");
        let is_told = said.default.as_ref().is_none_or(|said| default.contains(said.as_str()));
        ensure!(is_told, "{flag}: {:?} by default, not {default}", said.default);
        unknown.remove(flag);
    }
    ensure!(unknown.is_empty(), "the program lacks {unknown:?}");
    Ok(())
}

/// Returns the `cortexdb` commands in the `sh` blocks and inline code spans of a text.
fn commands(text: &str) -> Vec<String> {
    let prose = text.split("```").step_by(2).flat_map(codes);
    let commands = shell_lines(text).into_iter().chain(prose);
    commands.filter(|command| command.starts_with("cortexdb ")).collect()
}

#[test]
fn commands_have_flags_that_exist() -> Result<()> {
    let flags = flags();
    let pages = [
        "COMPAT.md",
        "CHANGELOG.md",
        "docs/cluster.md",
        "docs/backups.md",
        "docs/operations.md",
        "docs/logins.md",
        "docs/privileges.md",
        "docs/monitoring.md",
        "docs/http.md",
        "docs/recovery.md",
        "docs/migrating.md",
        "docs/settings.md",
        "docs/reference.md",
        "docs/errors.md",
        "docker/README.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
    ];
    let mut n_commands = 0;
    for name in pages {
        for command in commands(&page(name)?) {
            let known = command.split_whitespace().nth(1).and_then(|word| flags.get(word));
            let words = command.split(|c: char| c.is_whitespace() || c == '[' || c == ']');
            let mut used = words.filter(|word| word.starts_with("--"));
            let is_right = used.all(|it| {
                ["--help", "--version"].contains(&it)
                    || known.is_some_and(|known| known.contains_key(it))
            });
            ensure!(is_right, "{name}: {command} has a flag that does not exist");
            n_commands += 1;
        }
    }
    ensure!(n_commands > 5, "{n_commands} commands");
    Ok(())
}

/// Creates the objects that the rejected statements of COMPAT.md refer to.
const REFUSED_ON: &[&str] = &[
    "CREATE TABLE t (id int PRIMARY KEY, v text, n numeric, at timestamptz, body jsonb,
        e vector(3), b bit(3), s sparsevec(3))",
    "CREATE TABLE u (id int PRIMARY KEY, t int REFERENCES t)",
    "CREATE VIEW names AS SELECT id, v FROM t",
    "CREATE ROLE reader",
];

#[test]
fn statements_documented_as_refused_are_refused() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    for sql in REFUSED_ON {
        client.simple(sql)?;
    }
    let text = page("COMPAT.md")?;
    let is_code =
        |code: &String| code.len() == 5 && code.bytes().all(|it| it.is_ascii_alphanumeric());
    let mut n_refused = 0;
    for row in text.lines().filter_map(cells) {
        let [feature, state, _] = row.as_slice() else { continue };
        let Some(code) = codes(state).pop().filter(is_code) else { continue };
        for sql in codes(feature) {
            let found = match client.simple(&sql) {
                Err(ClientError::Db(error)) => error.code,
                other => format!("{other:?}"),
            };
            ensure!(found == code, "COMPAT.md says {code} of {sql:?}, the server {found}");
            client.simple("ROLLBACK")?;
            n_refused += 1;
        }
    }
    ensure!(n_refused > 20, "{n_refused} statements");
    Ok(())
}
