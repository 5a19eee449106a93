//! The rejects file: a CSV file with the line, the reason and the text of each rejected row.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

pub struct Rejects {
    pub path: PathBuf,
    pub count: u64,
    /// The position and the reason of the first rejected row.
    pub first: String,
    limit: u64,
    /// "line" or "row".
    pub unit: &'static str,
    /// Created with the first rejected row.
    file: Option<csv::Writer<File>>,
}

impl Rejects {
    /// Chooses the path. An existing file is never replaced: it may hold the only copy of its rows.
    pub fn new(
        given: Option<&Path>,
        stem: &str,
        limit: u64,
        unit: &'static str,
    ) -> Result<Rejects> {
        let path = match given {
            Some(path) => {
                ensure!(!path.exists(), "the rejects file {} already exists", path.display());
                let probe = File::create_new(path).and_then(|_| std::fs::remove_file(path));
                probe.with_context(|| format!("could not create {}", path.display()))?;
                path.to_owned()
            }
            None => {
                let numbered = (2..).map(|n| format!("{stem}.rejects-{n}.csv"));
                let names = [format!("{stem}.rejects.csv")].into_iter().chain(numbered);
                names.map(PathBuf::from).find(|it| !it.exists()).unwrap_or_default()
            }
        };
        Ok(Rejects { path, count: 0, first: String::new(), limit, unit, file: None })
    }

    /// Writes a row to the file.
    pub fn add(&mut self, line: u64, reason: &str, raw: &[u8]) -> Result<()> {
        let mut write = || -> Result<()> {
            let file = match &mut self.file {
                Some(file) => file,
                None => {
                    let file =
                        self.file.insert(csv::Writer::from_writer(File::create_new(&self.path)?));
                    file.write_record([self.unit, "reason", "data"])?;
                    file
                }
            };
            file.write_record([line.to_string().as_bytes(), reason.as_bytes(), raw])?;
            Ok(file.flush()?)
        };
        write().with_context(|| format!("could not write {}", self.path.display()))?;
        if self.count == 0 {
            self.first = format!("{} {line} ({reason})", self.unit);
        }
        self.count += 1;
        Ok(())
    }

    /// Fails if more rows are rejected than `--max-errors` allows.
    pub fn check_limit(&self) -> Result<()> {
        let Rejects { count, limit, first, .. } = self;
        ensure!(
            count <= limit,
            "the rejected rows exceed the limit of {limit} (--max-errors), beginning with {first}"
        );
        Ok(())
    }
}
