//! Runs the shell commands of the pages, in order within each section.
//!
//! Addresses are mapped to loopback ports, and absolute paths to a temporary directory. Servers run
//! until the `Shell` is dropped, and every other command must succeed. `cargo xtask` has its own
//! tests that read the pages, and `installed` tests the Docker commands.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    net::SocketAddrV4,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, KillAtEnd,
    client::Target,
    cluster::free_port,
    postgres::{self, Postgres},
    server,
};
use tempfile::TempDir;

use super::{blocks, page, section, shell_lines};
use crate::clients::is_installed;

/// Programs whose commands are run. Other lines are ignored.
const PROGRAMS: [&str; 3] = ["cortexdb", "pg_dump", "psql"];

/// Subcommands of `cortexdb` that run until they are stopped.
const SERVERS: [&str; 4] = ["start", "meta", "shard", "gateway"];

/// The default address of servers and clients.
const ADDRESS: &str = "127.0.0.1:5432";
const PORT: &str = "5432";

/// A debug build on a busy machine takes a while to start.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

struct Shell {
    /// Declared before `directory`, so that the servers stop before it is deleted.
    running: Vec<KillAtEnd>,
    directory: TempDir,
    /// The loopback port for each address on a page.
    ports: BTreeMap<String, u16>,
    /// Port of the most recently started SQL server.
    sql_port: Option<u16>,
    /// Additional environment variables for client commands.
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    fn new() -> Result<Shell> {
        Ok(Shell {
            running: Vec::new(),
            directory: tempfile::tempdir()?,
            ports: BTreeMap::new(),
            sql_port: None,
            variables: Vec::new(),
        })
    }

    /// Returns the loopback port that replaces an address.
    fn port(&mut self, address: &str) -> Result<u16> {
        // A server that listens on all interfaces is reached on loopback.
        let address = address.replace("0.0.0.0", "127.0.0.1");
        if let Some(port) = self.ports.get(&address) {
            return Ok(*port);
        }
        let port = free_port()?;
        self.ports.insert(address, port);
        Ok(port)
    }

    /// Maps an address, port or absolute path on a page to its replacement in this test.
    fn word(&mut self, word: &str) -> Result<String> {
        Ok(match word {
            PORT => self.port(ADDRESS)?.to_string(),
            _ if word.parse::<SocketAddrV4>().is_ok() => format!("127.0.0.1:{}", self.port(word)?),
            _ if word.starts_with('/') => format!("{}{word}", self.directory.path().display()),
            _ => word.to_owned(),
        })
    }

    /// Creates a command without the CortexDB and PostgreSQL variables of the test's environment.
    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if ["CORTEX_", "PG", "POSTGRES_"].iter().any(|start| text.starts_with(start)) {
                command.env_remove(&name);
            }
        }
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        command
    }

    /// Runs the commands in a part of a page, and returns their number.
    fn type_all(&mut self, text: &str) -> Result<usize> {
        let mut n_commands = 0;
        for line in shell_lines(text) {
            // `cargo run` starts the same program.
            let line = line.replace("cargo run --release -- ", "cortexdb ");
            let line = line.replace("cargo run --release", "cortexdb");
            if PROGRAMS.contains(&line.split(' ').next().unwrap_or_default()) {
                self.type_in(&line).with_context(|| line.clone())?;
                n_commands += 1;
            }
        }
        Ok(n_commands)
    }

    fn type_in(&mut self, line: &str) -> Result<()> {
        let mut words = Vec::new();
        for word in line.split_whitespace() {
            words.push(self.word(word)?);
        }
        let (program, arguments) = words.split_first().context("a program")?;
        let serves = arguments.first().is_none_or(|word| SERVERS.contains(&word.as_str()));
        if program == "cortexdb" && serves {
            return self.serve(arguments);
        }
        // Let `sh` handle quoting and redirection.
        let mut shell = self.command("sh");
        let cortexdb = format!("cortexdb() {{ '{}' \"$@\"; }}", server::binary()?.display());
        shell.args(["-ec", &format!("{cortexdb}\n{}", words.join(" "))]);
        if let Some(bin) = postgres::bin_dir() {
            let path = std::env::var("PATH").unwrap_or_default();
            shell.env("PATH", format!("{}:{path}", bin.display()));
        }
        shell.env("PGPORT", self.port(ADDRESS)?.to_string());
        shell.envs(self.variables.iter().map(|(name, value)| (name, value)));
        let out = shell.output()?;
        ensure!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        Ok(())
    }

    /// Starts a server and waits until it is ready.
    fn serve(&mut self, arguments: &[String]) -> Result<()> {
        let told = arguments.iter().skip_while(|it| *it != "--listen").nth(1).cloned();
        let (listen, given) = match told {
            Some(listen) => (listen, Vec::new()),
            None => {
                let listen = self.word(ADDRESS)?;
                (listen.clone(), vec!["--listen".to_owned(), listen])
            }
        };
        let mut command = self.command(server::binary()?);
        let child = command.args(arguments).args(given).stderr(Stdio::null()).spawn()?;
        self.running.push(KillAtEnd(child));
        let certificates = arguments.windows(2).filter(|pair| pair[0].starts_with("--cluster-"));
        let certificates: Vec<&String> = certificates.flatten().collect();
        let since = Instant::now();
        loop {
            let mut ready = self.command(server::binary()?);
            let asked = ready.args(["ready", "--connect", &listen]).args(&certificates).output()?;
            if asked.status.success() {
                break;
            }
            let said = String::from_utf8_lossy(&asked.stderr);
            ensure!(since.elapsed() < READY_TIMEOUT, "{said}");
            thread::sleep(Duration::from_millis(50));
        }
        if arguments.first().is_none_or(|command| ["start", "gateway"].contains(&command.as_str()))
        {
            let port = listen.rsplit(':').next().context("a port")?;
            self.sql_port = Some(port.parse()?);
        }
        Ok(())
    }

    /// Connects to the most recently started SQL server.
    fn connect(&self) -> Result<Client> {
        let port = self.sql_port.context("no SQL server was started")?;
        Ok(Client::connect(&Target::local(port))?)
    }
}

#[test]
fn the_readme_gets_to_a_prompt() -> Result<()> {
    let mut shell = Shell::new()?;
    let n_commands = shell.type_all(&page("README.md")?)?;
    ensure!(n_commands == 2, "{n_commands} commands");
    Ok(())
}

/// Setup commands that a section assumes, by heading.
const GIVEN: [(&str, &str); 1] =
    [("Backups", "cortexdb start --listen 10.0.0.3:5432 --data-dir given")];

#[test]
fn commands_of_the_operations_do_what_they_say() -> Result<()> {
    // The other commands of that page need a bucket.
    let backups = page("docs/backups.md")?;
    let text = page("docs/operations.md")? + "\n## Backups\n" + section(&backups, "Full backups")?;
    let mut n_commands = 0;
    for part in text.split("\n## ").skip(1) {
        let heading = part.lines().next().unwrap_or_default();
        let mut shell = Shell::new()?;
        for (_, command) in GIVEN.iter().filter(|(of, _)| *of == heading) {
            shell.type_in(command)?;
        }
        n_commands += shell.type_all(part).with_context(|| heading.to_owned())?;
        if shell.sql_port.is_some() {
            let mut client = shell.connect()?;
            client.simple("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")?;
            let away = client.simple("SELECT shard_id FROM cortex.shards WHERE state <> 'up'")?;
            ensure!(away.rows.is_empty(), "{heading}: {away:?}");
        }
    }
    ensure!(n_commands > 8, "{n_commands} commands");
    Ok(())
}

/// Starts a server with the page's configuration file, after creating the certificate it names.
#[test]
fn the_settings_configure_a_server() -> Result<()> {
    let text = page("docs/settings.md")?;
    let text = section(&text, "The program")?;
    let mut shell = Shell::new()?;
    let mut configuration = String::new();
    // The odd pieces are the quoted values.
    for (n, piece) in blocks(text, "toml").concat().split('"').enumerate() {
        match n % 2 {
            0 => configuration += piece,
            _ => configuration += &format!("'{}'", shell.word(piece)?),
        }
    }
    shell.type_in("cortexdb certs --dir /etc/cortexdb server")?;
    std::fs::write(shell.directory.path().join("cortexdb.toml"), configuration)?;
    let listen = shell.word(ADDRESS)?;
    shell.serve(&["start".to_owned(), "--listen".to_owned(), listen])?;
    let mut client = shell.connect()?;
    let reply = client.simple("SHOW max_connections")?.text();
    ensure!(reply == [[Some("1000".to_owned())]], "{reply:?}");
    let reply = client.simple("SELECT count(*) FROM cortex.shards")?.text();
    ensure!(reply == [[Some("8".to_owned())]], "{reply:?}");
    if is_installed("psql") {
        let n_commands = shell.type_all(&page("docs/settings.md")?)?;
        ensure!(n_commands > 0, "the page has no commands");
    }
    Ok(())
}

#[test]
fn a_database_is_copied_as_migrating_says() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    if !is_installed("pg_dump") {
        return Ok(());
    }
    // Other tests may use the same PostgreSQL server.
    let database = format!("cortex_shop_{}", std::process::id());
    let mut owner = postgres.connect()?;
    owner.simple(&format!("CREATE DATABASE {database}"))?;
    let copied = copy(&postgres.target, &database);
    owner.simple(&format!("DROP DATABASE {database} WITH (FORCE)"))?;
    copied
}

fn copy(postgres: &Target, database: &str) -> Result<()> {
    let shop = Target { database: database.to_owned(), ..postgres.clone() };
    Client::connect(&shop)?.simple(
        "CREATE TABLE products (id serial PRIMARY KEY, name text UNIQUE, price numeric(10,2));
         CREATE TABLE sold (id bigserial PRIMARY KEY, product int REFERENCES products, at timestamptz);
         CREATE INDEX ON sold (at);
         CREATE VIEW names AS SELECT name FROM products;
         INSERT INTO products (name, price) VALUES ('tea', 3.5), ('cup', 7);
         INSERT INTO sold (product, at) SELECT 1 + g % 2, now() FROM generate_series(1, 100) g",
    )?;
    let mut shell = Shell::new()?;
    shell.type_in("cortexdb start")?;
    // These variables point `pg_dump` at PostgreSQL. The `psql` command names its own server.
    shell.variables = vec![
        ("PGHOST", postgres.host.clone()),
        ("PGPORT", postgres.port.to_string()),
        ("PGUSER", postgres.user.clone()),
    ];
    let text = page("docs/migrating.md")?.replace(" shop ", &format!(" {database} "));
    let n_commands = shell.type_all(&text)?;
    ensure!(n_commands == 2, "{n_commands} commands");
    let question = "SELECT n.name, count(*), sum(price) FROM names n JOIN products p USING (name)
                    JOIN sold ON product = p.id GROUP BY n.name ORDER BY n.name";
    let (theirs, ours) =
        (Client::connect(&shop)?.simple(question)?, shell.connect()?.simple(question)?);
    ensure!(theirs.text() == ours.text() && ours.rows.len() == 2, "{theirs:?} became {ours:?}");
    Ok(())
}
