//! Imports a file: surveys it, prepares the table, loads the rows and reports the outcome.

mod batch;
mod convert;
mod infer;
mod ledger;
mod load;
mod names;
mod plan;
mod read;
mod rejects;
mod survey;
mod table;
#[cfg(test)]
mod tests;
mod values;

use std::{path::Path, sync::Arc, time::Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio_postgres::Client;

use self::{
    batch::Batches, convert::Converter, infer::Inference, load::Load, plan::Plan, read::Source,
    rejects::Rejects, survey::Survey, table::Table,
};
use crate::{
    Options,
    connect::Target,
    counted,
    error::server,
    interrupt::Interrupts,
    options::FileFlags,
    progress::{Progress, Unit},
    say,
    sql::{identifier, literal, shown},
};

/// With more bad rows, the cause is usually a wrong flag or a wrong table.
const MAX_ERRORS_DEFAULT: u64 = 1000;

/// A file after its first pass.
struct Surveyed {
    source: Source,
    survey: Survey,
    notes: Vec<String>,
}

/// The table of an import.
struct Destination {
    /// The quoted name.
    name: String,
    existing: Option<Table>,
    /// The time zone of the session.
    zone: String,
}

/// An import whose table exists and whose rows can be sent.
struct Prepared {
    table: String,
    load: Arc<Load>,
    batches: Batches,
}

pub async fn import(options: Options, target: &Target) -> Result<()> {
    let (since, flags) = (Instant::now(), &options.file);
    let is_stdin = options.source == Path::new("-");
    let file = if is_stdin { "standard input".into() } else { format!("{:?}", options.source) };
    let nothing_loaded =
        |error| anyhow::anyhow!("could not import {file}: {error:#}; no rows were loaded");

    let mut clients = vec![connect(target, flags).await?];
    let prepared = prepare(&options, target, &mut clients).await.map_err(nothing_loaded)?;
    let Some(Prepared { table, load, batches }) = prepared else { return Ok(()) };
    let interrupts = Interrupts::catch().map_err(nothing_loaded)?;
    load.run(batches, &clients, interrupts).await;

    let (ledger, rejects, errors) = (load.ledger.lock(), load.rejects.lock(), load.errors.lock());
    let rejected =
        format!("Rejected {}: see {}", counted(rejects.count, "row"), rejects.path.display());
    if !errors.is_empty() {
        let mut report = ledger.report(&table, rejects.unit, rejects.count > 0);
        if rejects.count > 0 {
            report += &format!("\n{rejected}");
        }
        bail!("could not import {file}: {}\n{report}", errors.join("; "));
    }
    let seconds = since.elapsed().as_secs_f64();
    say!("Loaded {} into {table} in {seconds:.1} s.", counted(ledger.n_loaded, "row"));
    if rejects.count > 0 {
        say!("{rejected}");
        ensure!(
            flags.max_errors.is_some(),
            "could not load {} of {file}, such as {}; the other rows are in {table}, and \
             --max-errors accepts rejected rows",
            counted(rejects.count, "row"),
            rejects.first
        );
    }
    Ok(())
}

async fn connect(target: &Target, flags: &FileFlags) -> Result<Client> {
    let client = target.connect().await?;
    if let Some(zone) = &flags.time_zone {
        // The server reads "+02:00" by the POSIX rule, as two hours west of Greenwich.
        let is_name = zone.contains('/') || !zone.contains(|it: char| it.is_ascii_digit());
        ensure!(is_name, "--time-zone {} is not a name such as Europe/Berlin or UTC", shown(zone));
        client.batch_execute(&format!("SET TimeZone = {}", literal(zone))).await.map_err(server)?;
    }
    Ok(client)
}

/// Does everything that precedes the first row. Returns `None` for `--check`.
async fn prepare(
    options: &Options,
    target: &Target,
    clients: &mut Vec<Client>,
) -> Result<Option<Prepared>> {
    let flags = &options.file;
    let destination = destination(&clients[0], options).await?;
    let (path, owned_flags) = (options.source.clone(), flags.clone());
    let mut file = tokio::task::spawn_blocking(move || survey(&path, &owned_flags)).await??;
    let stem = Some(names::normalize(&names::stem(&options.source))).filter(|it| !it.is_empty());
    let (stem, limit) =
        (stem.unwrap_or("import".into()), flags.max_errors.unwrap_or(MAX_ERRORS_DEFAULT));
    let rejects = Rejects::new(flags.rejects.as_deref(), &stem, limit, file.source.unit())?;

    let is_ordered = destination.existing.as_ref().is_some_and(|it| it.references_itself);
    if is_ordered {
        file.notes.push("the table references itself, so one connection loads it in order".into());
    }
    let n_batches = batch::estimate_count(file.survey.n_records, file.source.size());
    while !options.check
        && !is_ordered
        && (clients.len() as u64) < n_batches.min(options.jobs.into())
    {
        clients.push(connect(target, flags).await?);
    }

    // The table is created in a transaction, so that a refusal or --check leaves nothing behind.
    let client = &clients[0];
    client.batch_execute("BEGIN").await.map_err(server)?;
    let converters = define(client, options, &destination, &mut file).await?;
    file.notes.iter().for_each(|note| say!("Note: {note}."));
    let Surveyed { source, survey, .. } = file;
    if options.check {
        client.batch_execute("ROLLBACK").await.map_err(server)?;
        say!(
            "The file has {} for {}. Nothing was changed.",
            counted(survey.n_records, "row"),
            destination.name
        );
        return Ok(None);
    }
    let columns: Vec<String> = converters.iter().map(|it| identifier(&it.name)).collect();
    let statement = format!("COPY {} ({}) FROM STDIN", destination.name, columns.join(", "));
    let batches = Batches::new(source.open(Progress::hidden())?, converters, survey.n_records);
    client.batch_execute("COMMIT").await.map_err(server)?;
    let progress = Progress::new("Loading", Unit::Rows, Some(survey.n_records));
    Ok(Some(Prepared {
        table: destination.name,
        load: Load::new(statement, rejects, progress),
        batches,
    }))
}

async fn destination(client: &Client, options: &Options) -> Result<Destination> {
    let flags = &options.file;
    let name = match &flags.table {
        Some(given) => table::quoted_name(client, given).await?,
        None => {
            let name = names::normalize(&names::stem(&options.source));
            ensure!(!name.is_empty(), "the source gives no table name: use --table");
            identifier(&name)
        }
    };
    let existing = table::describe(client, &name).await?;
    if existing.is_some() {
        // Otherwise repeating a command would silently double the rows.
        ensure!(
            flags.table.is_some(),
            "table {name} exists: name it with --table to add rows to it"
        );
        ensure!(
            options.shard_by.is_empty() && flags.primary_key.is_empty() && flags.types.is_empty(),
            "table {name} exists, and --shard-by, --primary-key and --type apply only to a new \
             table"
        );
    }
    let zone = client.query_one("SELECT current_setting('TimeZone')", &[]).await.map_err(server)?;
    Ok(Destination { name, existing, zone: zone.try_get(0)? })
}

fn survey(path: &Path, flags: &FileFlags) -> Result<Surveyed> {
    let mut notes = Vec::new();
    let source = Source::detect(path, flags, &mut notes)?;
    let progress = Progress::new("Reading", Unit::Bytes, Some(source.size()));
    let limit = flags.max_errors.unwrap_or(MAX_ERRORS_DEFAULT);
    let survey = Survey::of(&mut *source.open(progress)?, flags, limit)?;
    if let Some((line, reason)) = &survey.first_malformed {
        let (n, first) =
            (survey.n_malformed, format!("the first is {} {line}: {reason}", source.unit()));
        ensure!(
            n <= limit,
            "the malformed rows exceed the limit of {limit} (--max-errors); {first}"
        );
        ensure!(n < survey.n_records, "every row is malformed; {first}");
        notes.push(format!("the file has {}; {first}", counted(n, "malformed row")));
    }
    if survey.n_empty > 0 {
        notes.push(format!("skipping {}", counted(survey.n_empty, "empty row")));
    }
    Ok(Surveyed { source, survey, notes })
}

impl Surveyed {
    /// Returns the SQL names of the file's columns.
    fn names(&self) -> Vec<String> {
        names::columns(self.survey.headers.iter().map(|it| it.name.as_str()))
    }

    fn inference<'a>(&'a mut self, flags: &'a FileFlags, names: &'a [String]) -> Inference<'a> {
        let Surveyed { source, survey, notes } = self;
        let (is_comma_separated, unit) = (source.is_comma_separated(), source.unit());
        Inference { survey, flags, names, is_comma_separated, unit, notes, unparsed: Vec::new() }
    }
}

/// Creates the table if it is new, and returns the converters for its columns.
async fn define(
    client: &Client,
    options: &Options,
    Destination { name, existing, zone }: &Destination,
    file: &mut Surveyed,
) -> Result<Vec<Converter>> {
    let names = file.names();
    let mut plan = Plan::new(file.inference(&options.file, &names))?;
    if let Some(table) = existing {
        return plan.converters(table, false, zone);
    }
    for (_, sql_type) in plan.given_types()? {
        table::check_type(client, sql_type).await?;
    }
    let sql = plan.create_table(name, options.shard_by.first().map(String::as_str))?;
    let created = client.batch_execute(&sql).await.map_err(server);
    created.with_context(|| format!("could not create table {name}"))?;
    let table = table::describe(client, name).await?.context("the new table is not visible")?;
    let converters = plan.converters(&table, true, zone)?;
    plan.note_names(&table::reserved_words(client).await?);
    say!("{sql}");
    Ok(converters)
}
