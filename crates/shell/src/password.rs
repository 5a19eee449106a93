//! Gets a password from libpq's password file or from the terminal.

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Read, Write},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use crate::{
    failure::{Failure, Result},
    login::variable,
    output::say,
};

const CTRL_C: u8 = 3;

/// Linux's limit on a line of a terminal in canonical mode.
const LINE_BYTES_MAX: usize = 4096;

/// Looks up a host, port, database and role in PGPASSFILE or `~/.pgpass`.
pub(crate) fn from_file(login: [&str; 4]) -> Option<String> {
    let default = || Some(std::env::home_dir()?.join(".pgpass"));
    let path = variable("PGPASSFILE").map(PathBuf::from).or_else(default)?;
    if fs::metadata(&path).ok()?.permissions().mode() & 0o077 != 0 {
        let path = path.display();
        say(&format!("warning: ignoring \"{path}\", which others can access; run chmod 600 on it"));
        return None;
    }
    find(&fs::read_to_string(path).ok()?, login)
}

fn find(text: &str, login: [&str; 4]) -> Option<String> {
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let mut fields = fields(line).into_iter();
        let matches = login.iter().all(|it| fields.next().is_some_and(|f| f == "*" || f == *it));
        fields.next().filter(|_| matches)
    })
}

/// Splits a line at the colons that no backslash escapes.
fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut field, mut characters) = (Vec::new(), String::new(), line.chars());
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.extend(characters.next()),
            _ => field.push(character),
        }
    }
    fields.push(field);
    fields
}

/// Prompts for a password. Returns `None` if the process has no terminal.
pub(crate) fn from_terminal(user: &str) -> Result<Option<String>> {
    if !io::stdin().is_terminal() && !io::stderr().is_terminal() {
        return Ok(None);
    }
    match read_hidden(&format!("Password for user {user}: ")) {
        Ok(line) if line.last() == Some(&CTRL_C) => Err(Failure::Interrupted),
        Ok(line) => Ok(Some(String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned())),
        Err(_) => Ok(None),
    }
}

fn read_hidden(prompt: &str) -> io::Result<Vec<u8>> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let usual = tcgetattr(&terminal)?;
    let mut hidden = usual.clone();
    // Ctrl-C ends the line instead of the process, which would leave the echo turned off.
    hidden.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
    hidden.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
    tcsetattr(&terminal, OptionalActions::Flush, &hidden)?;
    let mut line = vec![0; LINE_BYTES_MAX];
    let read = terminal.write_all(prompt.as_bytes()).and_then(|()| terminal.read(&mut line));
    tcsetattr(&terminal, OptionalActions::Now, &usual)?;
    terminal.write_all(b"\n")?;
    line.truncate(read?);
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_line_gives_the_password() {
        let text = "#*:*:*:*:no\nshort:1\ndb:1:*:ann:a\\:b\\\\\r\n\\:\\:1:*:*:*:six\n*:*:*:ann:any";
        assert_eq!(find(text, ["db", "1", "shop", "ann"]).as_deref(), Some("a:b\\"));
        assert_eq!(find(text, ["::1", "1", "shop", "bob"]).as_deref(), Some("six"));
        assert_eq!(find(text, ["db", "2", "shop", "ann"]).as_deref(), Some("any"));
        assert_eq!(find(text, ["db", "1", "shop", "bob"]), None);
    }
}
