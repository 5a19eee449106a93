//! Runs each slt file in several configurations, because distribution, protocol and the plan cache
//! must not change a result. The files of `slt/pg_compat/` also run on PostgreSQL.
//!
//! Each configuration is a test. A file runs in both base configurations and in one of the seven
//! others, which `CORTEX_SLT_ROTATION` selects. `.ci/test` derives the rotation from the commit.
//! `CORTEX_SLT_CONFIGURATIONS` chooses the configurations with one label, or `all` nine, which is
//! the default with each variable below.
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
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{
    ClusterServer, CortexServer,
    client::{Client, Target},
    postgres::Postgres,
    slt::{self, Case, Outcome, Protocol, TableCount},
};

use crate::embedded::Database;

/// Fewer sharded tables than this, and the sharded half of the matrix would prove little. The
/// others have no primary key, or another unique key, which no shard could keep alone.
/// Only the base configuration counts, so that the rotation does not change the share.
const SHARDED_PERCENT_MIN: usize = 75;

/// Labels of a configuration: placement of tables, protocol, and what else is special.
type Labels = &'static [&'static str];

/// Defines `CONFIGURATIONS`, and a test for each configuration.
macro_rules! configurations {
    ($($test:ident: $labels:expr,)*) => {
        const CONFIGURATIONS: &[Labels] = &[$(&$labels),*];
        $(
            #[test]
            fn $test() -> Result<()> {
                check(&$labels)
            }
        )*
    };
}

/// The first configurations are the base configurations, which run every file.
const N_BASE: usize = 2;

// `home` is one shard. `sharded` is four shards, with every table sharded by its primary key.
// `rows` sends every statement that it can run to the row executor, and `datafusion` none.
configurations! {
    files_pass_on_one_shard: ["home", "simple"],
    files_pass_on_four_shards: ["sharded", "extended", "datafusion"],
    files_pass_on_the_row_executor: ["home", "extended", "rows"],
    // Every statement goes through the plan cache from its first execution.
    files_pass_with_cached_plans: ["home", "simple", "cached"],
    files_pass_on_the_sharded_row_executor: ["sharded", "simple", "rows"],
    // Every fragment is serialized, and every table has a column cache.
    files_pass_encoded_on_four_shards: ["sharded", "extended", "encoded", "datafusion"],
    // A single shard receives more kinds of operators, and so do the stages of a shuffle.
    files_pass_encoded_on_one_shard: ["home", "simple", "encoded", "datafusion"],
    files_pass_with_shuffles: ["sharded", "simple", "encoded", "datafusion", "shuffled"],
    // Three shard processes. One gateway creates the schema and another runs the file.
    files_pass_on_shard_processes: ["sharded", "extended", "processes"],
}

/// This test also makes the edits of `CORTEX_SLT`, because the files need a single writer.
#[test]
fn compatible_files_pass_on_postgres() -> Result<()> {
    if let Some(mode) = variable("CORTEX_SLT") {
        return edit(&mode);
    }
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let n_failures = report(&run_postgres(&files()?, &postgres)?);
    ensure!(n_failures == 0, "{n_failures} records failed");
    Ok(())
}

#[test]
fn rotations_take_each_file_through_every_configuration() -> Result<()> {
    let others = &CONFIGURATIONS[N_BASE..];
    for file in files()? {
        let met: BTreeSet<Labels> = (0..others.len()).map(|n| rotated(&file, n)).collect();
        ensure!(met.len() == others.len(), "{}: {met:?}", file.display());
    }
    Ok(())
}

#[test]
fn failed_explain_is_not_taken_for_another_plan() -> Result<()> {
    let (server, file) = (CortexServer::start(1)?, tempfile::NamedTempFile::new()?);
    let record = |sql: &str| format!("query t\nEXPLAIN {sql}\n----\nanother plan\n\n");
    std::fs::write(&file, record("SELECT 1") + &record("SELECT * FROM missing"))?;
    let case = cortex_case(&server.target, Protocol::Simple, &[]);
    let failures = slt::run_file(file.path(), &case)?.failures;
    let are_plans: Vec<bool> = failures.iter().map(|(_, error)| is_plan(error)).collect();
    ensure!(are_plans == [true, false], "{failures:?}");
    Ok(())
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn rotation() -> Result<usize> {
    let text = variable("CORTEX_SLT_ROTATION").or(variable("CORTEX_TEST_SEED"));
    text.map_or(Ok(0), |text| text.parse().with_context(|| format!("invalid rotation {text}")))
}

/// Returns the configuration in which a file runs besides the base configurations.
fn rotated(file: &Path, rotation: usize) -> Labels {
    // The choice depends on the name, so that a new file does not change it for other files.
    let name = file.file_name().unwrap_or_default().as_encoded_bytes();
    let turn = name.iter().fold(rotation, |sum, byte| sum.wrapping_add(usize::from(*byte)));
    let others = &CONFIGURATIONS[N_BASE..];
    others[turn % others.len()]
}

fn is_base(labels: Labels) -> bool {
    CONFIGURATIONS[..N_BASE].contains(&labels)
}

/// Returns the files that run in a configuration.
fn files_of(labels: Labels) -> Result<Vec<PathBuf>> {
    let (mut files, rotation) = (files()?, rotation()?);
    let is_narrowed = variable("CORTEX_SLT").or(variable("CORTEX_SLT_FILE")).is_some();
    match variable("CORTEX_SLT_CONFIGURATIONS").as_deref() {
        Some(label) if label == "all" || labels.contains(&label) => {}
        Some(label) if CONFIGURATIONS.iter().any(|other| other.contains(&label)) => files.clear(),
        Some(label) => bail!("no configuration has the label {label}"),
        None if is_narrowed || is_base(labels) => {}
        None => files.retain(|file| rotated(file, rotation) == labels),
    }
    Ok(files)
}

fn check(labels: Labels) -> Result<()> {
    if variable("CORTEX_SLT").is_some() {
        return Ok(());
    }
    let tables = Arc::new(TableCount::default());
    let n_failures = report(&run_configuration(labels, &tables)?);
    ensure!(n_failures == 0, "{n_failures} records failed; CORTEX_SLT_ROTATION={}", rotation()?);
    if is_base(labels) && labels.contains(&"sharded") && variable("CORTEX_SLT_FILE").is_none() {
        let made = tables.made.load(Ordering::Relaxed);
        let sharded = made - tables.home.load(Ordering::Relaxed);
        println!("{sharded} of {made} tables were sharded");
        ensure!(sharded * 100 >= made * SHARDED_PERCENT_MIN, "too few tables were sharded");
    }
    Ok(())
}

fn edit(mode: &str) -> Result<()> {
    let rewrite = |case: Case, compat: bool| {
        files()?.iter().filter(|file| is_compat(file) == compat).try_for_each(|file| {
            in_schema(&case.target, file, &case, |case| slt::rewrite(file, case))
        })
    };
    match mode {
        "rewrite" => {
            let postgres = Postgres::find()?.context("expectations come from PostgreSQL")?;
            rewrite(postgres_case(&postgres.target), true)
        }
        "record" => {
            let server = CortexServer::start(4)?;
            rewrite(cortex_case(&server.target, Protocol::Simple, &["sharded", "simple"]), false)
        }
        "mark" | "unmark" => {
            let mut runs = Vec::new();
            for labels in CONFIGURATIONS {
                runs.extend(run_configuration(labels, &Arc::default())?);
            }
            report(&runs);
            if mode == "mark" { mark(&runs) } else { unmark(&runs) }
        }
        _ => bail!("CORTEX_SLT must be rewrite, record, mark or unmark, not {mode}"),
    }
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
    ensure!(!files.is_empty(), "no slt file matches");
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

/// Starts the servers of a configuration, and runs its files.
fn run_configuration(labels: Labels, tables: &Arc<TableCount>) -> Result<Vec<Run>> {
    let files = files_of(labels)?;
    let protocol = if labels.contains(&"simple") { Protocol::Simple } else { Protocol::Extended };
    let run = |owner: &Target, target: &Target| -> Result<Vec<Run>> {
        let case = Case { tables: Arc::clone(tables), ..cortex_case(target, protocol, labels) };
        files.iter().map(|file| run_file(file, owner, &case)).collect()
    };
    let n_shards = if labels.contains(&"home") { 1 } else { 4 };
    if files.is_empty() {
        Ok(Vec::new())
    } else if labels.contains(&"processes") {
        let cluster = ClusterServer::start(3, 2)?;
        run(&cluster.target(1)?, &cluster.target(2)?).with_context(|| cluster.logs())
    } else if labels.contains(&"encoded") {
        let database = Database::start(n_shards)?;
        run(&database.target, &database.target)
    } else {
        let server = CortexServer::start(n_shards as usize)?;
        run(&server.target, &server.target).with_context(|| server.log())
    }
}

/// Runs a file in a schema that `owner` creates.
fn run_file(file: &Path, owner: &Target, case: &Case) -> Result<Run> {
    let labels = case.labels.clone();
    let mut outcome = in_schema(owner, file, case, |case| slt::run_file(file, case))
        .with_context(|| format!("{} {labels:?}", file.display()))?;
    if labels.contains(&"shuffled") {
        outcome.failures.retain(|(_, error)| !error.starts_with(PLAN_MISMATCH));
    } else if labels.contains(&"processes") {
        outcome.failures.retain(|(_, error)| !is_plan(error));
    }
    Ok(Run { file: file.to_owned(), labels, outcome })
}

/// Start of sqllogictest's message for an EXPLAIN that succeeds and returns other rows.
const PLAN_MISMATCH: &str = "query result mismatch:\n[SQL] EXPLAIN";

/// Returns true if a failure is only another plan. Plans name and count shards, and the files
/// expect four. Analyzed statistics are the same in every configuration.
pub(crate) fn is_plan(error: &str) -> bool {
    error.strip_prefix(PLAN_MISMATCH).is_some_and(|rest| !rest.starts_with(" (ANALYZE"))
}

pub(crate) fn postgres_case(target: &Target) -> Case {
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
fn report(runs: &[Run]) -> usize {
    let mut n_failures = 0;
    for run in runs {
        for (line, error) in &run.outcome.failures {
            n_failures += 1;
            println!("{}:{line} {:?}\n{error}\n", run.file.display(), run.labels);
        }
    }
    for (file, lines) in right_everywhere(runs) {
        if !lines.is_empty() {
            println!(
                "marked records passed here; try CORTEX_SLT=unmark: {} {lines:?}",
                file.display()
            );
        }
    }
    let n_records: usize = runs.iter().map(|run| run.outcome.n_records).sum();
    println!("{n_records} records in {} runs, {n_failures} failed", runs.len());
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
