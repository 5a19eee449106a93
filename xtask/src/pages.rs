//! Tests that the `cargo xtask` commands in the documentation parse.
//!
//! Their behaviour is tested elsewhere: clusters in `tests/it`, and packages in
//! `sql-tests/tests/it/installed.rs`.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use clap::{Parser, error::ErrorKind};

use super::Cli;

const FOLDERS: [&str; 5] = ["", "docker", "docs", "docs/adr", "docs/format"];

/// Returns the arguments after `cargo xtask` in code blocks and inline code.
fn commands(text: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for (n, part) in text.split("```").enumerate() {
        let pieces: Vec<&str> = match n % 2 {
            0 => part.split('`').skip(1).step_by(2).collect(),
            _ => part.lines().map(|line| line.split(" #").next().unwrap_or(line)).collect(),
        };
        for piece in pieces {
            let words: Vec<&str> = piece.split_whitespace().collect();
            if let ["cargo", "xtask", arguments @ ..] = words.as_slice() {
                commands.push(arguments.join(" "));
            }
        }
    }
    commands
}

#[test]
fn commands_of_the_pages_are_taken() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut n_commands = 0;
    for folder in FOLDERS {
        for entry in fs::read_dir(root.join(folder))? {
            let path = entry?.path();
            if path.extension().is_none_or(|it| it != "md") {
                continue;
            }
            for command in commands(&fs::read_to_string(&path)?) {
                let words = ["cargo xtask"].into_iter().chain(command.split(' '));
                if let Err(error) = Cli::try_parse_from(words) {
                    let is_help = error.kind() == ErrorKind::DisplayHelp;
                    ensure!(is_help, "{}: {command}: {error}", path.display());
                }
                n_commands += 1;
            }
        }
    }
    ensure!(n_commands > 10, "{n_commands} commands");
    Ok(())
}
