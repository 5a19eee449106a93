//! Tests the wheel's Python modules and the pages that use them. The `python` blocks of a page run
//! as one script, which must print the page's `text` blocks.

use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{CortexServer, KillAtEnd};

use super::{blocks, page, path_of, wait_for_exit};
use crate::{
    clients::{client, python_with},
    kits::{Kit, script},
};

/// The least recall that the tutorial's largest `hnsw.ef_search` must reach.
const RECALL_MIN: f64 = 0.9;

/// Implementation of the package `sentence_transformers`.
#[derive(Clone, Copy, PartialEq)]
enum Model {
    Real,
    Stub,
}

/// Runs Python code on a new server, with the wheel's modules importable. Returns the output.
fn run(python: &Path, code: &str, model: Model) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let file = |name: &str| directory.path().join(name);
    fs::write(file("main.py"), code)?;
    symlink(path_of("xtask/packaging/python"), file("cortexdb"))?;
    if model == Model::Stub {
        symlink(script("tutorial/stub_model.py"), file("sentence_transformers.py"))?;
    }

    let server = CortexServer::start(4)?;
    output_of(
        client(python, &server.target)
            .arg(file("main.py"))
            .env("CORTEX_TEST_BIN", cortex_sql_tests::server::binary()?),
    )
}

/// Runs a Python process with a time limit, and returns its output.
pub(crate) fn output_of(command: &mut Command) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let file = |name: &str| directory.path().join(name);
    let child = command
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .stdin(Stdio::null())
        .stdout(File::create(file("stdout"))?)
        .stderr(File::create(file("stderr"))?)
        .spawn()?;
    let status = wait_for_exit(KillAtEnd(child))?;
    ensure!(status.success(), "the script failed: {}", fs::read_to_string(file("stderr"))?);
    Ok(fs::read_to_string(file("stdout"))?)
}

/// Runs the client's tutorial and tests in `directory`, each after the Python code `setup`. Both
/// start their own servers.
pub(crate) fn check_client(python: &Path, directory: &Path, setup: &str) -> Result<()> {
    let run_script = |code: &str| -> Result<String> {
        fs::write(directory.join("main.py"), format!("{setup}{code}"))?;
        output_of(Command::new(python).arg("main.py").current_dir(directory))
    };
    let text = page("docs/python.md")?;
    let output = run_script(&blocks(&text, "python").join("\n"))?;
    ensure!(output == blocks(&text, "text").concat(), "the tutorial printed {output}");
    run_script(&fs::read_to_string(script("test_client.py"))?)?;
    Ok(())
}

/// Uses the sources. `installed` runs the same scripts with the wheel.
#[test]
fn client_passes_its_tutorial_and_tests() -> Result<()> {
    let Some(python) = python_with(&["numpy", "psycopg"])? else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    symlink(path_of("xtask/packaging/python"), directory.path().join("cortexdb"))?;
    let program = cortex_sql_tests::server::binary()?.canonicalize()?;
    // A JSON string is also a Python string.
    let program = serde_json::to_string(&program)?;
    let setup = format!("import cortexdb; cortexdb.PROGRAM = {program}; ");
    check_client(&python, directory.path(), &setup)
}

#[test]
fn started_server_ends_with_its_python_process() -> Result<()> {
    let Some(python) = python_with(&["unittest"])? else { return Ok(()) };
    run(&python, &fs::read_to_string(script("test_start.py"))?, Model::Stub)?;
    Ok(())
}

#[test]
fn ingestion_module_passes_its_tests() -> Result<()> {
    let Some(python) = python_with(&["numpy", "psycopg"])? else { return Ok(()) };
    run(&python, &fs::read_to_string(script("test_ingestion.py"))?, Model::Stub)?;
    Ok(())
}

#[test]
fn ingestion_example_prints_the_documented_output() -> Result<()> {
    let Some(python) = python_with(&["psycopg"])? else { return Ok(()) };
    let text = page("docs/ingestion.md")?;
    let output = run(&python, &blocks(&text, "python").join("\n"), Model::Stub)?;
    ensure!(output == blocks(&text, "text").concat(), "the example printed {output}");
    Ok(())
}

#[test]
fn vector_tutorial_runs_with_a_stub_model() -> Result<()> {
    python_with(&["psycopg"])?.map_or(Ok(()), |python| check_tutorial(&python, Model::Stub))
}

#[test]
#[ignore = "installs PyTorch and downloads a model"]
fn vector_tutorial_prints_the_documented_output() -> Result<()> {
    Kit::EmbeddingModel.install()?.map_or(Ok(()), |python| check_tutorial(&python, Model::Real))
}

/// Returns the part of an output line that must match the page. A vector search with the stub
/// finds other chunks, but the text match decides the hybrid search with any model.
fn comparable(line: &str, model: Model) -> &str {
    match line.split_once('[') {
        Some((label, _)) if model == Model::Stub && label != "hybrid: " => label,
        _ => line,
    }
}

fn check_tutorial(python: &Path, model: Model) -> Result<()> {
    let text = page("docs/vector-tutorial.md")?;
    let output = run(python, &blocks(&text, "python").join("\n"), model)?;

    // Recall and timings vary between runs, so the page does not show those lines.
    let lines = output.lines().map(|line| comparable(line, model));
    let (measured, printed): (Vec<&str>, Vec<&str>) =
        lines.partition(|line| line.starts_with("ef_search="));
    let documented = blocks(&text, "text").concat();
    let documented: Vec<&str> = documented.lines().map(|line| comparable(line, model)).collect();
    ensure!(printed == documented, "the page has {documented:?}, the script printed {printed:?}");

    let last = measured.last().context("the tutorial measured no recall")?;
    let recall = last.split(' ').find_map(|field| field.strip_prefix("recall="));
    let recall: f64 = recall.context("the line has no recall")?.parse()?;
    ensure!(recall >= RECALL_MIN, "recall is too low: {last}");
    Ok(())
}
