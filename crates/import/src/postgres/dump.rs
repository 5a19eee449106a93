//! Reads the definitions of a database with pg_dump, and splits its output into objects.

use std::{io::ErrorKind, process::Stdio};

use anyhow::{Context, Result, bail, ensure};
use tokio::{io::AsyncReadExt, process::Command};

use super::url::Origin;

/// The definitions are held in memory. 100,000 tables take about 100 MB.
const DUMP_BYTES_MAX: u64 = 1 << 30;

/// The OIDs of a catalog and of a row in it, in the source.
pub type Id = (u32, u32);

const PG_CLASS: u32 = 1259;

/// The statements that define one object.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// Identifies the object that the statements define, comment on or protect.
    pub id: Id,
    /// pg_dump's name for the kind, such as `TABLE` or `FK CONSTRAINT`.
    pub kind: String,
    pub name: String,
    pub sql: String,
}

impl Object {
    pub fn new(kind: &str, name: &str, sql: String) -> Object {
        Object { id: Id::default(), kind: kind.into(), name: name.into(), sql }
    }
}

impl std::fmt::Display for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

/// Checks that pg_dump is installed and can read a server of the major version `server`.
pub async fn check_version(server: u32) -> Result<()> {
    let remedy = format!("install the client programs of PostgreSQL {server} or later");
    let output = match Command::new("pg_dump").arg("--version").output().await {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!("pg_dump is not in PATH: {remedy}")
        }
        output => output.context("could not run pg_dump")?,
    };
    let text = String::from_utf8_lossy(&output.stdout);
    let major = text.split(|it: char| !it.is_ascii_digit()).find_map(|it| it.parse::<u32>().ok());
    let major = major.with_context(|| format!("pg_dump reports no version: {remedy}"))?;
    ensure!(major >= server, "pg_dump {major} is older than the server: {remedy}");
    Ok(())
}

/// Returns the objects of the section `pre-data` or `post-data`, in dependency order.
pub async fn section(origin: &Origin, snapshot: &str, section: &str) -> Result<Vec<Object>> {
    let mut command = Command::new("pg_dump");
    origin.configure(&mut command);
    // The verbose comments contain the OIDs. `access` reads owners and privileges from the catalog.
    command.arg("--verbose").env("LC_ALL", "C");
    command.args(["--schema-only", "--no-owner", "--no-privileges", "--no-tablespaces"]);
    command.args([
        "--no-password",
        "--encoding=UTF8",
        "--section",
        section,
        "--snapshot",
        snapshot,
    ]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().context("could not run pg_dump")?;
    let stdout = child.stdout.take().context("pg_dump has no output")?;
    let reading = async {
        let mut script = String::new();
        let n = stdout.take(DUMP_BYTES_MAX).read_to_string(&mut script).await? as u64;
        ensure!(n < DUMP_BYTES_MAX, "the definitions exceed {} MB", DUMP_BYTES_MAX >> 20);
        Ok(script)
    };
    let (script, output) =
        tokio::try_join!(reading, async { Ok(child.wait_with_output().await?) })?;
    let messages = String::from_utf8_lossy(&output.stderr);
    let error = &messages[messages.find("pg_dump: error").unwrap_or(0)..];
    ensure!(output.status.success(), "pg_dump failed: {}", error.trim());
    let is_standard = script.lines().any(|it| it == "SET standard_conforming_strings = on;");
    ensure!(is_standard, "the source must have standard_conforming_strings = on");
    Ok(split(&script))
}

/// Splits a script at the comments that pg_dump writes before each object. Text inside quotes is
/// never taken for such a comment.
fn split(script: &str) -> Vec<Object> {
    let mut objects: Vec<Object> = Vec::new();
    let mut id = Id::default();
    for line in lines(script) {
        // Commands of psql, and settings for storage that CortexDB does not have.
        let is_noise = ["--", "\\", "SET default_"].iter().any(|it| line.starts_with(it));
        if let Some(next) = entry(line) {
            id = next;
        } else if let Some(mut object) = heading(line) {
            object.id = match (object.kind.as_str(), objects.last()) {
                ("COMMENT", Some(previous)) => previous.id,
                ("ROW SECURITY", _) => (PG_CLASS, id.1),
                _ => id,
            };
            objects.push(object);
        } else if let Some(object) = objects.last_mut().filter(|_| !is_noise) {
            object.sql += line;
        }
    }
    objects.iter_mut().for_each(|it| it.sql = it.sql.trim().to_owned());
    objects.retain(|it| !it.sql.is_empty());
    objects
}

/// Parses `-- TOC entry 215 (class 1259 OID 16390)`.
fn entry(line: &str) -> Option<Id> {
    let (_, rest) = line.strip_prefix("-- TOC entry ")?.split_once("(class ")?;
    let (class, oid) = rest.trim_end().strip_suffix(')')?.split_once(" OID ")?;
    Some((class.parse().ok()?, oid.parse().ok()?))
}

fn heading(line: &str) -> Option<Object> {
    let (rest, _) = line.strip_prefix("-- Name: ")?.rsplit_once("; Owner: ")?;
    let (rest, schema) = rest.rsplit_once("; Schema: ")?;
    let (name, kind) = rest.rsplit_once("; Type: ")?;
    let name = if schema == "-" { name.to_owned() } else { format!("{schema}.{name}") };
    Some(Object::new(kind, &name, String::new()))
}

/// Splits SQL after each line break outside quotes.
pub fn lines(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let line;
        (line, sql) = sql.split_at(line_length(sql));
        (!line.is_empty()).then_some(line)
    })
}

/// Returns the length up to and including the first line break outside quotes.
fn line_length(text: &str) -> usize {
    let bytes = text.as_bytes();
    let after = |from: usize, end: &str| {
        text[from..].find(end).map_or(text.len(), |at| from + at + end.len())
    };
    let is_word = |it: &u8| it.is_ascii_alphanumeric() || *it == b'_' || !it.is_ascii();
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        at = match byte {
            b'\n' => return at + 1,
            b'-' if bytes.get(at + 1) == Some(&b'-') => return after(at, "\n"),
            // pg_dump doubles quotation marks, also in E'...' strings.
            b'\'' => after(at + 1, "'"),
            b'"' => after(at + 1, "\""),
            b'$' if !bytes[..at].last().is_some_and(is_word) => {
                let end = at + 1 + bytes[at + 1..].iter().take_while(|it| is_word(it)).count();
                if bytes.get(end) == Some(&b'$') { after(end + 1, &text[at..=end]) } else { end }
            }
            _ => at + 1,
        };
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headings_inside_quotes_do_not_split_an_object() {
        let fake = "\n-- Name: x; Type: TABLE; Schema: s; Owner: -\n\\q\n";
        let comment = format!("COMMENT ON TABLE \"it's\" IS 'a''{fake}';");
        let function = format!("CREATE FUNCTION f() AS $_$ $$ ' $1{fake}$_$;");
        let script = format!(
            "\\restrict k\nSET a = 1;\n\
             --\n-- Name: it's; Type: COMMENT; Schema: s; Owner: -\n--\n\n\
             {comment}\n\nSET default_tablespace = '';\n\
             -- Name: f(); Type: FUNCTION; Schema: -; Owner: -\n{function}\n\\unrestrict k\n"
        );
        let objects = split(&script);
        let found: Vec<_> = objects.iter().map(|it| (it.to_string(), &it.sql)).collect();
        assert_eq!(
            found,
            [("COMMENT s.it's".into(), &comment), ("FUNCTION f()".into(), &function)]
        );
    }
}
