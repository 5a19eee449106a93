//! Checks that everything the pages refer to exists: other pages and their headings, files of the
//! repository, and the settings, functions and views of the schema `cortex`.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::CortexServer;

use super::{codes, page, path_of, section};
use crate::kits::script;

const FOLDERS: [&str; 6] = ["", "cortexql", "docker", "docs", "docs/adr", "docs/format"];

/// Returns the path of every page, relative to the repository root.
fn pages() -> Result<Vec<String>> {
    let mut pages = Vec::new();
    for folder in FOLDERS {
        for entry in std::fs::read_dir(path_of(folder))? {
            let path = Path::new(folder).join(entry?.file_name());
            if path.extension().is_some_and(|it| it == "md") {
                pages.push(path.display().to_string());
            }
        }
    }
    ensure!(pages.len() > 30, "{pages:?}");
    Ok(pages)
}

/// Removes the fenced code blocks.
fn without_blocks(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// Returns the link targets, except for external URLs.
fn links(text: &str) -> Vec<String> {
    let prose: String = without_blocks(text).split('`').step_by(2).collect();
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    let targets = targets.map(|(target, _)| target.to_owned());
    targets.filter(|target| !target.starts_with("http")).collect()
}

/// Returns the anchors that GitHub generates for the headings.
fn anchors(text: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    without_blocks(text).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn links_lead_somewhere() -> Result<()> {
    for name in pages()? {
        let text = page(&name)?;
        let folder = Path::new(&name).parent().context("a folder")?;
        for link in links(&text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link.as_str(), ""));
            let target = match file {
                "" => name.clone(),
                _ => folder.join(file).display().to_string(),
            };
            ensure!(path_of(&target).exists(), "{name}: {link} leads nowhere");
            let is_there =
                anchor.is_empty() || anchors(&page(&target)?).iter().any(|it| it == anchor);
            ensure!(is_there, "{name}: {target} has no heading {anchor}");
        }
    }
    Ok(())
}

/// Expands braces: `a/{b,c}.rs` becomes `a/b.rs` and `a/c.rs`.
fn spelled_out(path: &str) -> Vec<String> {
    let parts = path.split_once('{').and_then(|(head, rest)| Some((head, rest.split_once('}')?)));
    let Some((head, (choices, tail))) = parts else { return vec![path.to_owned()] };
    choices.split(',').flat_map(|choice| spelled_out(&format!("{head}{choice}{tail}"))).collect()
}

/// Returns true if the file or directory exists. The last component may contain one `*`.
fn is_there(path: &str) -> bool {
    let Some((head, end)) = path.split_once('*') else { return path_of(path).exists() };
    let (folder, start) = head.rsplit_once('/').unwrap_or(("", head));
    let entries = std::fs::read_dir(path_of(folder)).into_iter().flatten().flatten();
    let mut names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.any(|name| name.starts_with(start) && name.ends_with(end))
}

/// Returns the path of each crate's root file.
fn crate_roots(folder: &Path) -> Result<Vec<String>> {
    let mut roots = Vec::new();
    for entry in std::fs::read_dir(path_of("").join(folder))? {
        let child = folder.join(entry?.file_name());
        let name = child.display().to_string();
        if name == "crates" || is_there(&format!("{name}/Cargo.toml")) {
            let files = ["lib", "main"].map(|file| format!("{name}/src/{file}.rs"));
            roots.extend(files.into_iter().find(|file| is_there(file)));
            roots.extend(crate_roots(&child)?);
        }
    }
    Ok(roots)
}

/// Returns the text of a page, or the module documentation of a Rust file.
fn documentation(name: &str) -> Result<String> {
    let text = page(name)?;
    Ok(match name.ends_with(".rs") {
        true => text.lines().filter_map(|line| line.strip_prefix("//!")).collect(),
        false => text,
    })
}

#[test]
fn files_are_where_pages_say() -> Result<()> {
    let roots = crate_roots(Path::new(""))?;
    ensure!(roots.len() > 20, "{roots:?}");
    let mut n_files = 0;
    for name in pages()?.into_iter().chain(roots) {
        for code in codes(&without_blocks(&documentation(&name)?)) {
            let Some((folder, _)) =
                code.split_once('/').filter(|_| !code.contains(char::is_whitespace))
            else {
                continue;
            };
            // COMPAT.md names test files relative to `sql-tests/`.
            let root = match folder {
                "clients" | "slt" | "tests" if name == "COMPAT.md" => "sql-tests/",
                // Absolute paths and build output.
                "" | "." | "target" => continue,
                _ if path_of(folder).is_dir() => "",
                _ => continue,
            };
            for path in spelled_out(&format!("{root}{code}")) {
                ensure!(is_there(&path), "{name} names {path}");
                n_files += 1;
            }
        }
    }
    ensure!(n_files > 100, "{n_files} files");
    Ok(())
}

/// Returns the names that start with `cortex.`, such as `cortex.shards`.
fn names(text: &str) -> BTreeSet<String> {
    let is_of_name = |c: char| c.is_ascii_lowercase() || c == '_';
    let behind = text.split("cortex.").skip(1);
    let names = behind.map(|rest| rest.split(|c: char| !is_of_name(c)).next().unwrap_or_default());
    names.filter(|name| !name.is_empty()).map(|name| format!("cortex.{name}")).collect()
}

const VIEWS: &str = "SELECT 'cortex.' || relname FROM pg_class c
    JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = 'cortex'";
const OTHERS: &str = "SELECT name FROM pg_settings WHERE name LIKE 'cortex.%'
    UNION ALL SELECT 'cortex.' || proname FROM pg_proc p
    JOIN pg_namespace n ON n.oid = pronamespace WHERE nspname = 'cortex'";

#[test]
fn names_of_the_schema_cortex_exist() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let mut ask = |sql: &str| -> Result<BTreeSet<String>> {
        Ok(client.simple(sql)?.text().into_iter().flatten().flatten().collect())
    };
    let (views, others) = (ask(VIEWS)?, ask(OTHERS)?);
    for name in pages()? {
        let text = page(&name)?;
        let mut unknown = names(&text);
        unknown.retain(|name| !views.contains(name) && !others.contains(name));
        ensure!(unknown.is_empty(), "{name} names {unknown:?}");
    }
    // One row of COMPAT.md lists all views.
    let text = page("COMPAT.md")?;
    let row = text.lines().find(|line| line.starts_with("| schema `cortex`"));
    let listed = codes(row.context("the row of the schema")?).into_iter().skip(1);
    let listed: BTreeSet<String> = listed.map(|name| format!("cortex.{name}")).collect();
    ensure!(listed == views, "COMPAT.md has {listed:?}, the server {views:?}");
    Ok(())
}

/// Packages that the client tests install, but that are not clients themselves.
const HELPERS: [&str; 4] = ["dbt-postgres", "drizzle-kit", "numpy", "pg-cursor"];

#[test]
fn clients_have_the_versions_that_are_tested() -> Result<()> {
    let text = page("COMPAT.md")?;
    let clients = section(&text, "Clients")?;
    let mut packages = Vec::new();
    for list in ["requirements.txt", "dbt_project/requirements.txt"] {
        for line in std::fs::read_to_string(script(list))?.lines() {
            let (name, version) = line.split_once("==").with_context(|| line.to_owned())?;
            packages.push((name.to_owned(), version.to_owned()));
        }
    }
    let node = std::fs::read_to_string(script("node/package.json"))?;
    let node: serde_json::Value = serde_json::from_str(&node)?;
    for (name, version) in node["dependencies"].as_object().context("dependencies")? {
        packages.push((name.clone(), version.as_str().context("a version")?.to_owned()));
    }
    for (name, version) in packages {
        let is_there = clients.contains(&version) || HELPERS.contains(&name.as_str());
        ensure!(is_there, "{name} {version} is not among the clients of COMPAT.md");
    }
    Ok(())
}
