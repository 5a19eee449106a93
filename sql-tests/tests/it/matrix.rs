//! Runs each slt file in several configurations, because distribution, protocol and the plan cache
//! must not change a result. The files of `slt/pg_compat/` also run on PostgreSQL.
//!
//! Each file runs in the two `BASE` configurations, and in one of the `OTHERS`, which
//! `CORTEX_TEST_SEED` rotates. `CORTEX_SLT_CONFIGURATIONS` chooses those with one label, or
//! `all` nine, which is the default with each variable below.
//!
//! `CORTEX_SLT_FILE=part-of-a-path` narrows a run. `CORTEX_SLT` edits the files:
//!
//! - `rewrite` stores PostgreSQL's results in the files of `pg_compat`.
//! - `record` stores CortexDB's results in the other files. Review them before you commit.
//! - `mark` marks the records that CortexDB answers wrongly.
//! - `unmark` removes the marks from records that now pass.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    thread,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    ClusterServer, CortexServer,
    client::{Client, Target},
    postgres::Postgres,
    slt::{self, Case, Outcome, Protocol, TableCount},
};

use crate::embedded::Database;

/// Fewer sharded tables than this, and the sharded half of the matrix would prove little. The
/// others have no primary key, or another unique key, which no shard could keep alone.
/// Only the `BASE` runs count, so that the rotation does not change the share.
const SHARDED_PERCENT_MIN: usize = 75;

/// Labels of a configuration: placement of tables, protocol, and what else is special.
type Labels = &'static [&'static str];

/// `home` is one shard. `sharded` is four shards, with every table sharded by its primary key.
/// `rows` sends every statement that it can run to the row executor, and `datafusion` none.
const BASE: [Labels; 2] = [&["home", "simple"], &["sharded", "extended", "datafusion"]];

const OTHERS: [Labels; 7] = [
    &["home", "extended", "rows"],
    // Every statement goes through the plan cache from its first execution.
    &["home", "simple", "cached"],
    &["sharded", "simple", "rows"],
    // Every fragment is serialized, and every table has a column cache.
    &["sharded", "extended", "encoded", "datafusion"],
    // A single shard receives more kinds of operators, and so do the stages of a shuffle.
    &["home", "simple", "encoded", "datafusion"],
    &["sharded", "simple", "encoded", "datafusion", "shuffled"],
    // Three shard processes. One gateway creates the schema and another runs the file.
    &["sharded", "extended", "processes"],
];

/// A file, and the configuration in which it runs.
type Job<'a> = (&'a PathBuf, Labels);

/// Returns the label of the configurations to run, or `all`; `None` for the rotation.
fn chosen_label() -> Option<String> {
    let value = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let is_narrowed = value("CORTEX_SLT").or(value("CORTEX_SLT_FILE")).is_some();
    value("CORTEX_SLT_CONFIGURATIONS").or(is_narrowed.then(|| "all".to_owned()))
}

fn jobs(files: &[PathBuf]) -> Result<Vec<Job<'_>>> {
    let seed: usize = std::env::var("CORTEX_TEST_SEED").map_or(Ok(0), |seed| seed.parse())?;
    let (mut jobs, label) = (Vec::new(), chosen_label());
    for file in files {
        // The choice depends on the name, so that a new file does not change it for other files.
        let name = file.file_name().unwrap_or_default().as_encoded_bytes();
        let turn = name.iter().fold(seed, |sum, byte| sum.wrapping_add(usize::from(*byte)));
        let is_chosen = |labels: &&Labels| match label.as_deref() {
            Some(label) => label == "all" || labels.contains(&label),
            None => BASE.contains(labels) || **labels == OTHERS[turn % OTHERS.len()],
        };
        jobs.extend(BASE.iter().chain(&OTHERS).filter(is_chosen).map(|labels| (file, *labels)));
    }
    Ok(jobs)
}

#[test]
fn files_answer_alike_in_every_configuration() -> Result<()> {
    let mode = std::env::var("CORTEX_SLT").unwrap_or_default();
    let files = files()?;
    ensure!(!files.is_empty(), "no slt file matches");
    let postgres = Postgres::find()?;
    if mode == "rewrite" {
        let postgres = postgres.context("expectations come from PostgreSQL")?;
        for file in files.iter().filter(|f| is_compat(f)) {
            let case = postgres_case(&postgres.target);
            in_schema(&postgres.target, file, &case, |case| slt::rewrite(file, case))?;
        }
        return Ok(());
    }
    if mode == "record" {
        let server = CortexServer::start(4)?;
        for file in files.iter().filter(|f| !is_compat(f)) {
            let case = cortex_case(&server.target, Protocol::Simple, &["sharded", "simple"]);
            in_schema(&server.target, file, &case, |case| slt::rewrite(file, case))?;
        }
        return Ok(());
    }
    let tables = Arc::new(TableCount::default());
    let mut jobs = jobs(&files)?;
    let [encoded, processes, sharded, home] = ["encoded", "processes", "sharded", "home"]
        .map(|label| jobs.extract_if(.., |job| job.1.contains(&label)).collect::<Vec<_>>());
    let runs = thread::scope(|scope| {
        let sharded = scope.spawn(|| run_cortex(&sharded, 4, &tables));
        let encoded = scope.spawn(|| run_encoded(&encoded));
        let processes = scope.spawn(|| run_processes(&processes));
        let mut runs = run_cortex(&home, 1, &Arc::default())?;
        runs.extend(processes.join().map_err(|_| anyhow::anyhow!("the cluster run panicked"))??);
        runs.extend(sharded.join().map_err(|_| anyhow::anyhow!("the sharded run panicked"))??);
        runs.extend(encoded.join().map_err(|_| anyhow::anyhow!("the encoded run panicked"))??);
        anyhow::Ok(runs)
    })?;
    let compat = match &postgres {
        Some(postgres) if mode.is_empty() => run_postgres(&files, postgres)?,
        Some(_) | None => Vec::new(),
    };
    let made = tables.made.load(Ordering::Relaxed);
    let sharded = made - tables.home.load(Ordering::Relaxed);
    let report = report(&runs, &compat);
    println!("{sharded} of {made} tables were sharded in the runs with default_shard_by");
    match mode.as_str() {
        "mark" => return mark(&runs),
        "unmark" => return unmark(&runs),
        _ => ensure!(report == 0, "{report} records failed"),
    }
    if std::env::var_os("CORTEX_SLT_FILE").is_none() {
        ensure!(
            sharded * 100 >= made * SHARDED_PERCENT_MIN,
            "only {sharded} of {made} tables were sharded"
        );
    }
    Ok(())
}

/// A file's outcome in one configuration.
struct Run {
    file: PathBuf,
    labels: Vec<&'static str>,
    outcome: Outcome,
}

pub(crate) fn files() -> Result<Vec<PathBuf>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("slt");
    let wanted = std::env::var("CORTEX_SLT_FILE").unwrap_or_default();
    let mut files = Vec::new();
    let mut dirs = vec![root];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|e| e == "slt")
                && path.to_string_lossy().contains(&wanted)
            {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

fn is_compat(file: &Path) -> bool {
    file.components().any(|part| part.as_os_str() == "pg_compat")
}

/// A configuration of CortexDB; the label `sharded` asks for tables sharded by their primary key.
pub(crate) fn cortex_case(target: &Target, protocol: Protocol, labels: &[&'static str]) -> Case {
    let mut setup = vec!["SET timezone = 'UTC'".to_owned()];
    if labels.contains(&"sharded") {
        setup.push("SET cortex.default_shard_by = 'primary_key'".into());
    }
    for (label, mode) in [("rows", "always"), ("datafusion", "off")] {
        if labels.contains(&label) {
            setup.push(format!("SET cortex.row_executor = {mode}"));
        }
    }
    if labels.contains(&"shuffled") {
        setup.push("SET cortex.shuffle = always".into());
    }
    if labels.contains(&"cached") {
        setup.push("SET cortex.plan_cache = 'always'".into());
    }
    Case {
        target: target.clone(),
        protocol,
        engine: "cortexdb",
        labels: labels.to_vec(),
        setup,
        tables: Arc::default(),
    }
}

fn run_cortex(jobs: &[Job], n_shards: usize, tables: &Arc<TableCount>) -> Result<Vec<Run>> {
    let server = CortexServer::start(n_shards)?;
    let run = |job| run_job(job, &server.target, &server.target, tables);
    jobs.iter().map(|job| run(*job).with_context(|| server.log())).collect()
}

fn run_encoded(jobs: &[Job]) -> Result<Vec<Run>> {
    let (home, sharded) = (Database::start(1)?, Database::start(4)?);
    let run = |job: &Job| {
        let target = if job.1.contains(&"home") { &home.target } else { &sharded.target };
        let mut run = run_job(*job, target, target, &Arc::default())?;
        if job.1.contains(&"shuffled") {
            run.outcome.failures.retain(|(_, error)| !error.contains("[SQL] EXPLAIN"));
        }
        Ok(run)
    };
    jobs.iter().map(run).collect()
}

fn run_processes(jobs: &[Job]) -> Result<Vec<Run>> {
    let cluster = ClusterServer::start(3, 2)?;
    let (owner, target) = (cluster.target(1)?, cluster.target(2)?);
    let mut runs = Vec::new();
    for job in jobs {
        let mut run =
            run_job(*job, &owner, &target, &Arc::default()).with_context(|| cluster.logs())?;
        run.outcome.failures.retain(|(_, error)| !is_plan(error));
        runs.push(run);
    }
    Ok(runs)
}

/// Runs a file on `target`, in a schema that `owner` creates.
fn run_job(job: Job, owner: &Target, target: &Target, tables: &Arc<TableCount>) -> Result<Run> {
    let (file, labels) = job;
    let protocol = if labels.contains(&"simple") { Protocol::Simple } else { Protocol::Extended };
    let tables = if BASE.contains(&labels) { Arc::clone(tables) } else { Arc::default() };
    let case = Case { tables, ..cortex_case(target, protocol, labels) };
    let outcome = in_schema(owner, file, &case, |case| slt::run_file(file, case))
        .with_context(|| format!("{} {labels:?}", file.display()))?;
    Ok(Run { file: file.clone(), labels: labels.to_vec(), outcome })
}

/// Returns true if a failure is in a plan. Plans name and count shards, and the files expect four.
/// Analyzed statistics are the same in every configuration.
pub(crate) fn is_plan(error: &str) -> bool {
    error.contains("[SQL] EXPLAIN") && !error.contains("[SQL] EXPLAIN (ANALYZE")
}

fn postgres_case(target: &Target) -> Case {
    Case {
        target: target.clone(),
        protocol: Protocol::Simple,
        engine: "postgres",
        labels: vec!["simple"],
        setup: vec!["SET timezone = 'UTC'".into()],
        tables: Arc::default(),
    }
}

fn run_postgres(files: &[PathBuf], postgres: &Postgres) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for file in files.iter().filter(|f| is_compat(f)) {
        let case = postgres_case(&postgres.target);
        let outcome = in_schema(&postgres.target, file, &case, |case| slt::run_file(file, case))?;
        runs.push(Run { file: file.clone(), labels: vec!["postgres"], outcome });
    }
    Ok(runs)
}

/// Runs a file in a schema of its own, so that files may use the same names and leave things behind.
pub(crate) fn in_schema<T>(
    target: &Target,
    file: &Path,
    case: &Case,
    run: impl FnOnce(&Case) -> Result<T>,
) -> Result<T> {
    let stem = file.file_stem().and_then(|s| s.to_str()).unwrap_or("file");
    let schema = format!("slt_{stem}");
    let mut client = Client::connect(target)?;
    client.simple(&format!("DROP SCHEMA IF EXISTS {schema} CASCADE"))?;
    client.simple(&format!("CREATE SCHEMA {schema}"))?;
    let mut case = case.clone();
    case.setup.push(format!("SET search_path = {schema}"));
    let answer = run(&case);
    client.simple(&format!("DROP SCHEMA {schema} CASCADE"))?;
    answer
}

/// Prints failures and newly passing records. Returns the number of failures.
fn report(runs: &[Run], compat: &[Run]) -> usize {
    let mut n_failures = 0;
    for run in runs.iter().chain(compat) {
        for (line, error) in &run.outcome.failures {
            n_failures += 1;
            println!("{}:{line} {:?}\n{error}\n", run.file.display(), run.labels);
        }
    }
    for (file, lines) in right_everywhere(runs) {
        if !lines.is_empty() && chosen_label().as_deref() == Some("all") {
            println!(
                "now right, CORTEX_SLT=unmark takes the marks off: {} {lines:?}",
                file.display()
            );
        }
    }
    let n_records: usize = runs.iter().map(|run| run.outcome.n_records).sum();
    println!("{n_records} records in {} runs, {n_failures} failed", runs.len() + compat.len());
    n_failures
}

/// Marked records that no configuration answers wrongly any more.
fn right_everywhere(runs: &[Run]) -> BTreeMap<PathBuf, Vec<u32>> {
    let mut by_file: BTreeMap<PathBuf, Vec<&Outcome>> = BTreeMap::new();
    for run in runs {
        by_file.entry(run.file.clone()).or_default().push(&run.outcome);
    }
    by_file
        .into_iter()
        .map(|(file, outcomes)| {
            let marked: BTreeSet<u32> = outcomes.iter().flat_map(|o| &o.marked).copied().collect();
            let right = |line: &u32| outcomes.iter().all(|o| o.right.contains(line));
            (file, marked.into_iter().filter(right).collect())
        })
        .collect()
}

fn mark(runs: &[Run]) -> Result<()> {
    let mut wrong: BTreeMap<&PathBuf, HashMap<u32, (String, String)>> = BTreeMap::new();
    let mut labels: HashMap<(&PathBuf, u32), Vec<&Vec<&str>>> = HashMap::new();
    for run in runs {
        for (line, error) in &run.outcome.failures {
            labels.entry((&run.file, *line)).or_default().push(&run.labels);
            let today = wrong.entry(&run.file).or_default().entry(*line).or_default();
            if today.1.is_empty() {
                today.1 = summary(error);
            }
        }
    }
    for (file, lines) in &mut wrong {
        for (line, (label, _)) in lines.iter_mut() {
            let failing = &labels[&(*file, *line)];
            let shared = failing[0]
                .iter()
                .find(|l| failing.len() == 2 && failing.iter().all(|labels| labels.contains(l)));
            *label = shared.copied().unwrap_or("cortexdb").to_owned();
        }
        slt::mark(file, lines)?;
    }
    Ok(())
}

fn unmark(runs: &[Run]) -> Result<()> {
    for (file, lines) in right_everywhere(runs) {
        slt::unmark(&file, &lines)?;
    }
    Ok(())
}

/// Returns the line of a failure that shows the actual result.
fn summary(error: &str) -> String {
    let lines = error.lines();
    let mut got: Vec<&str> = lines
        .filter(|l| !l.starts_with("[SQL]") && !l.starts_with("at ") && !l.trim().is_empty())
        .collect();
    if error.contains("[Diff]") {
        got.retain(|l| l.starts_with('+'));
    }
    let mut text = got.join(" | ");
    if text.chars().count() > 160 {
        text = text.chars().take(160).collect::<String>() + "...";
    }
    text
}
