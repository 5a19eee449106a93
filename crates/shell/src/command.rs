//! Parses and runs backslash commands.

use std::path::PathBuf;

use clap::ValueEnum;

use crate::{
    describe,
    failure::{Failure, Result, invalid},
    output::Format,
    server::Server,
    shell::Shell,
    source::Lines,
    split::Splitter,
};

/// The commands for `\?` and for completion, with their arguments and meanings.
pub(crate) const COMMANDS: [(&str, &str, &str); 24] = [
    ("d", "[PATTERN]", "list relations, or describe those that match"),
    ("dt", "[PATTERN]", "list tables, keyspaces and collections"),
    ("dv", "[PATTERN]", "list views"),
    ("dm", "[PATTERN]", "list materialized views"),
    ("di", "[PATTERN]", "list indexes"),
    ("ds", "[PATTERN]", "list sequences"),
    ("df", "[PATTERN]", "list functions and procedures"),
    ("dn", "[PATTERN]", "list schemas"),
    ("du", "[PATTERN]", "list roles"),
    ("l", "[PATTERN]", "list databases"),
    ("c", "[DATABASE [ROLE]]", "open a new connection"),
    ("conninfo", "", "show the current connection"),
    ("timing", "[on|off]", "show the time of each statement"),
    ("x", "[on|off|auto]", "show each column of a table in a line of its own"),
    ("format", "[table|csv|json]", "set the output format"),
    ("copy", "TABLE FROM|TO FILE", "run COPY with a file of this machine"),
    ("i", "FILE", "run a script"),
    ("set", "ON_ERROR_STOP on|off", "stop scripts at the first error, or continue"),
    ("echo", "TEXT", "print the text"),
    ("g", "", "run the unfinished statement"),
    ("gx", "", "run the unfinished statement, with expanded output"),
    ("r", "", "discard the unfinished statement"),
    ("?", "", "show this help"),
    ("q", "", "quit"),
];

const INTRODUCTION: &str = "End SQL and CortexQL statements with a semicolon. Tab completes keywords \
    and names.\nCtrl-C cancels a statement, and Ctrl-R searches the history.\n";

/// Returns the first argument and the text after it. Single quotes are removed. Double quotes stay,
/// because they keep the case of a name.
pub(crate) fn first_argument(text: &str) -> Result<Option<(String, &str)>> {
    let text = text.trim_start();
    let (mut argument, mut quote) = (String::new(), None);
    let mut characters = text.char_indices().peekable();
    while let Some((offset, character)) = characters.next() {
        match (character, quote) {
            (_, None) if character.is_whitespace() => return Ok(Some((argument, &text[offset..]))),
            ('\'', None) => quote = Some('\''),
            ('\'', Some('\'')) => match characters.next_if(|it| it.1 == '\'') {
                Some(_) => argument.push('\''),
                None => quote = None,
            },
            ('"', None | Some('"')) => {
                quote = quote.xor(Some('"'));
                argument.push('"');
            }
            _ => argument.push(character),
        }
    }
    match quote {
        Some(_) => invalid("unterminated quoted string"),
        None => Ok((!text.is_empty()).then_some((argument, ""))),
    }
}

fn arguments(mut text: &str) -> Result<Vec<String>> {
    let mut arguments = Vec::new();
    while let Some((argument, rest)) = first_argument(text)? {
        arguments.push(argument);
        text = rest;
    }
    Ok(arguments)
}

fn unquoted(argument: &str) -> String {
    let inside = argument.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    inside.map_or_else(|| argument.to_owned(), |it| it.replace("\"\"", "\""))
}

/// Replaces a leading `~/` with the home directory.
pub(crate) fn expanded_path(argument: &str) -> PathBuf {
    let path = unquoted(argument);
    let in_home = path.strip_prefix("~/").and_then(|it| Some(std::env::home_dir()?.join(it)));
    in_home.unwrap_or_else(|| path.into())
}

/// Returns the value of an argument such as `on`, or the opposite of `current` without one.
fn switch(argument: Option<&&str>, current: bool) -> Result<bool> {
    match argument.map(|it| it.to_ascii_lowercase()).as_deref() {
        None => Ok(!current),
        Some("on" | "true" | "yes" | "1") => Ok(true),
        Some("off" | "false" | "no" | "0") => Ok(false),
        Some(other) => invalid(format!("unrecognized value \"{other}\": expected on or off")),
    }
}

fn on_or_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

fn usage(name: &str) -> Result<()> {
    match COMMANDS.iter().find(|it| it.0 == name) {
        Some((_, arguments, _)) => invalid(format!("usage: \\{name} {arguments}").trim_end()),
        None => invalid(format!("invalid command \\{name}; \\? lists the commands")),
    }
}

impl Shell {
    /// Runs a command. `text` follows the backslash, and `lines` provides the data of a COPY.
    pub fn run_command(
        &mut self,
        text: &str,
        splitter: &mut Splitter,
        lines: &mut dyn Lines,
    ) -> Result<()> {
        let (name, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        let name = match name.trim_end_matches(';') {
            "connect" => "c",
            "include" => "i",
            "list" => "l",
            "quit" => "q",
            name if name.eq_ignore_ascii_case("copy") => "copy",
            name => name,
        };
        if self.restriction.is_some() && name != "unrestrict" {
            let message = "backslash commands are restricted; only \\unrestrict is allowed";
            return match name {
                "copy" => self.reject_copy(rest, lines, Failure::Invalid(message.into())),
                _ => invalid(message),
            };
        }
        match name {
            "copy" => return self.copy(rest.trim(), lines),
            "echo" => return self.output.line(&arguments(rest)?.join(" ")),
            _ => {}
        }
        let arguments = arguments(rest.trim_end_matches(';'))?;
        let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
        match (name, &arguments[..]) {
            ("q", []) => Err(Failure::Quit),
            ("?", []) => self.help(),
            ("g", []) => splitter.take().map_or(Ok(()), |it| self.run_statement(&it, lines)),
            ("gx", []) => {
                let was_expanded = std::mem::replace(&mut self.output.style.is_expanded, true);
                let ended = splitter.take().map_or(Ok(()), |it| self.run_statement(&it, lines));
                self.output.style.is_expanded = was_expanded;
                ended
            }
            ("r", []) => {
                splitter.take();
                Ok(())
            }
            ("i", [file]) => self.run_file(&expanded_path(file)),
            ("c", names) if names.len() <= 2 => self.connect(names),
            ("conninfo", []) => self.output.status(&self.connection_info()),
            ("timing", [] | [_]) => {
                self.is_timing = switch(arguments.first(), self.is_timing)?;
                self.confirm(&format!("Timing is {}.", on_or_off(self.is_timing)))
            }
            ("x", ["auto"]) => {
                (self.output.style.is_expanded, self.output.is_auto_expanded) = (false, true);
                self.confirm("Expanded display is used automatically.")
            }
            ("x", [] | [_]) => {
                let is_expanded = switch(
                    arguments.first(),
                    self.output.style.is_expanded || self.output.is_auto_expanded,
                )?;
                (self.output.style.is_expanded, self.output.is_auto_expanded) =
                    (is_expanded, false);
                self.confirm(&format!("Expanded display is {}.", on_or_off(is_expanded)))
            }
            ("format", [] | [_]) => self.set_format(arguments.first().copied()),
            ("set", ["ON_ERROR_STOP"] | ["ON_ERROR_STOP", _]) => {
                self.keeps_going = !switch(arguments.get(1), false)?;
                Ok(())
            }
            // pg_dump writes these two, so that the dumped server cannot inject commands.
            ("restrict", [key]) => {
                self.restriction = Some((*key).to_owned());
                Ok(())
            }
            ("unrestrict", [key]) => match self.restriction.take_if(|it| it == key) {
                Some(_) => Ok(()),
                None => invalid("\\unrestrict: wrong key"),
            },
            // psql's `+` asks for details, which the descriptions always include.
            (name, pattern) => {
                match (describe::Listing::named(name.trim_end_matches('+')), pattern) {
                    (Some(_), [pattern]) if name.trim_end_matches('+') == "d" => {
                        self.describe(pattern)
                    }
                    (Some(listing), [] | [_]) => self.list(listing, pattern.first().copied()),
                    _ => usage(name),
                }
            }
        }
    }

    fn help(&mut self) -> Result<()> {
        self.output.line(INTRODUCTION)?;
        COMMANDS.iter().try_for_each(|(name, arguments, meaning)| {
            self.output.line(&format!("  \\{:26}{meaning}", format!("{name} {arguments}")))
        })
    }

    fn confirm(&mut self, text: &str) -> Result<()> {
        if self.is_quiet { Ok(()) } else { self.output.status(text) }
    }

    fn set_format(&mut self, name: Option<&str>) -> Result<()> {
        if let Some(name) = name {
            let Ok(format) = Format::from_str(name, true) else { return usage("format") };
            self.output.style.format = format;
        }
        let value = self.output.style.format.to_possible_value().unwrap_or_default();
        self.confirm(&format!("Output format is {}.", value.get_name()))
    }

    /// Replaces the connection. A missing name or `-` keeps the current database or role.
    fn connect(&mut self, names: &[&str]) -> Result<()> {
        if names.iter().any(|it| it.contains("://") || it.contains('=')) {
            return invalid(
                "\\c takes a database and a role; start a new shell for another server",
            );
        }
        let name = |n: usize| names.get(n).filter(|it| **it != "-").map(|it| unquoted(it));
        let mut login = self.server.borrow().login.clone();
        login.database = name(0).or(login.database);
        if let Some(user) = name(1).filter(|user| *user != login.user) {
            (login.user, login.password) = (user, crate::login::variable("PGPASSWORD"));
        }
        match Server::connect(login, self.may_prompt) {
            Ok(server) => drop(self.server.replace(server)),
            Err(Failure::Connection(message)) if self.is_at_prompt() => return invalid(message),
            // A script ends even with --keep-going, or it would continue in the wrong database.
            Err(failure) => return Err(failure),
        }
        self.confirm(&self.connection_info())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_lose_single_quotes_and_keep_double_quotes() -> Result<()> {
        let text = r#" a  'it''s "x' s."My 't" '' "#;
        assert_eq!(arguments(text)?, ["a", "it's \"x", "s.\"My 't\"", ""]);
        assert!(arguments("a 'b").is_err());
        Ok(())
    }

    #[test]
    fn manual_lists_every_command() {
        let manual = include_str!("../../../docs/shell.md");
        for (name, ..) in COMMANDS {
            let is_listed =
                [' ', '`'].iter().any(|end| manual.contains(&format!("`\\{name}{end}")));
            assert!(is_listed, "\\{name}");
        }
    }
}
