//! Stores the history in a file that only its owner can read, without the entries that can hold
//! passwords.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

use rustyline::{
    Config,
    history::{FileHistory, History},
};

use crate::output::say;

pub(crate) const ENTRIES_MAX: usize = 2000;

/// Parts of PASSWORD clauses and connection strings, of options such as `secret_access_key`, and of
/// pgcrypto's calls.
const SECRET_WORDS: [&str; 3] = ["password", "secret", "crypt"];

pub(crate) struct HistoryFile {
    path: PathBuf,
    /// Separate from the editor's history, which also has the entries with passwords.
    entries: FileHistory,
}

fn may_hold_password(entry: &str) -> bool {
    let entry = entry.to_ascii_lowercase();
    let has_login = |url: &str| url.split_once('@').is_some_and(|(login, _)| login.contains(':'));
    SECRET_WORDS.iter().any(|word| entry.contains(word))
        || entry.split("://").skip(1).any(has_login)
}

impl HistoryFile {
    /// Opens CORTEX_HISTORY or `~/.cortexdb_history`. An empty variable disables the file.
    pub fn standard(config: &Config) -> Option<HistoryFile> {
        let default = || Some(std::env::home_dir()?.join(".cortexdb_history"));
        let path = std::env::var_os("CORTEX_HISTORY").map(PathBuf::from).or_else(default)?;
        HistoryFile::open(path, config)
    }

    fn open(path: PathBuf, config: &Config) -> Option<HistoryFile> {
        let mut entries = FileHistory::with_config(config);
        match fs::metadata(&path) {
            _ if path.as_os_str().is_empty() => return None,
            // The mode of a device such as /dev/null must not change.
            Ok(metadata) if !metadata.is_file() => return None,
            Ok(_) => {
                let restricted = fs::set_permissions(&path, Permissions::from_mode(0o600));
                if let Err(error) =
                    restricted.map_err(Into::into).and_then(|()| entries.load(&path))
                {
                    say(&format!(
                        "warning: could not use the history \"{}\": {error}",
                        path.display()
                    ));
                    return None;
                }
            }
            Err(_) => {}
        }
        Some(HistoryFile { path, entries })
    }

    pub fn entries(&self) -> impl Iterator<Item = &String> {
        self.entries.iter()
    }

    /// Appends an entry at once, so that a killed shell loses none. Returns false after an error.
    pub fn add(&mut self, entry: &str) -> bool {
        if may_hold_password(entry) {
            return true;
        }
        let added = self.entries.add(entry).and_then(|_| self.entries.append(&self.path));
        if let Err(error) = &added {
            say(&format!(
                "warning: could not save the history \"{}\": {error}",
                self.path.display()
            ));
        }
        added.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_private_and_has_no_passwords() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("history");
        let open = || HistoryFile::open(path.clone(), &Config::default()).expect("a history");
        let mode = || fs::metadata(&path).map(|it| it.permissions().mode() & 0o777);
        let kept = ["SELECT 1,\n2;", "GET 'https://example.com/a';"];
        let mut history = open();
        let dropped = ["ALTER ROLE a\nPassWord 'x';", "CONNECTION 'postgres://a:x@b/c'"];
        assert!(kept.iter().chain(&dropped).all(|entry| history.add(entry)));
        assert_eq!(mode()?, 0o600);
        fs::set_permissions(&path, Permissions::from_mode(0o644))?;
        assert_eq!(Vec::from_iter(open().entries()), kept);
        assert_eq!(mode()?, 0o600);
        Ok(())
    }
}
