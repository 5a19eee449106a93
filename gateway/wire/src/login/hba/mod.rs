//! Login rules in the format of PostgreSQL 15's `pg_hba.conf`: loads the file and matches clients.

mod parse;

mod tokens;

#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, Read},
    net::IpAddr,
    path::Path,
};

use anyhow::{Context, Result, anyhow, ensure};

use super::{Attempt, Peer, os};

/// Enough for over 10,000 rules. Each login scans the rules in order.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The rules of a file, in order.
#[derive(Debug)]
pub struct Rules(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    line: usize,
    transport: Transport,
    databases: Vec<Database>,
    roles: Vec<Role>,
    address: Address,
    method: Method,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Unix,
    Tcp,
    Tls,
    TcpWithoutTls,
    /// Never matches, because the server declines GSSAPI encryption.
    Gss,
}

#[derive(Debug)]
enum Database {
    All,
    SameUser,
    SameRole,
    /// Never matches, because the server rejects physical replication.
    Replication,
    Named(String),
}

#[derive(Debug)]
enum Role {
    All,
    MemberOf(String),
    Named(String),
}

#[derive(Clone, Copy, Debug)]
enum Address {
    All,
    SameHost,
    SameNet,
    Network { base: IpAddr, mask: IpAddr },
}

/// An authentication method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Trust,
    Reject,
    Scram,
    Password,
    Peer,
}

/// The reason why a record is invalid.
#[derive(Debug)]
struct Problem {
    message: String,
    hint: &'static str,
}

fn problem<T>(message: impl Into<String>, hint: &'static str) -> Result<T, Problem> {
    Err(Problem { message: message.into(), hint })
}

impl Rules {
    /// Reads a file. An error names the file and the line, and has a hint.
    pub fn load(path: &Path, offers_tls: bool) -> Result<Rules> {
        let shown = path.display();
        let rules = read(path).and_then(|text| Rules::parse(&text));
        let rules = rules.with_context(|| format!("could not load login rules \"{shown}\""))?;
        for rule in rules.0.iter().filter(|rule| rule.transport == Transport::Tls && !offers_tls) {
            tracing::warn!(
                "\"{shown}\": line {}: hostssl record cannot match because SSL is disabled; set \
                 --tls-cert and --tls-key",
                rule.line
            );
        }
        Ok(rules)
    }

    fn parse(text: &str) -> Result<Rules> {
        let mut rules = Vec::new();
        for (line, record) in tokens::records(text) {
            let rule = tokens::fields(&record).and_then(|fields| parse::rule(line, &fields));
            rules.extend(
                rule.map_err(|it| anyhow!("line {line}: {}. HINT: {}", it.message, it.hint))?,
            );
        }
        ensure!(
            !rules.is_empty(),
            "the file contains no entries. HINT: Add a record, such as \"host all all all \
             scram-sha-256\"."
        );
        Ok(Rules(rules))
    }

    /// Returns the method of the first rule that matches. `is_member_of` tests the client's role.
    ///
    /// Fails if the host's interfaces cannot be listed, because the rule might be a `reject`.
    pub(super) fn method(
        &self,
        attempt: Attempt<'_>,
        is_member_of: impl Fn(&str) -> bool,
    ) -> io::Result<Option<Method>> {
        for rule in &self.0 {
            if rule.matches_names(attempt, &is_member_of) && rule.matches_connection(attempt)? {
                return Ok(Some(rule.method));
            }
        }
        Ok(None)
    }
}

impl Rule {
    fn matches_names(&self, attempt: Attempt<'_>, is_member_of: impl Fn(&str) -> bool) -> bool {
        let is_database = |database: &Database| match database {
            Database::All => true,
            Database::SameUser => attempt.database == attempt.user,
            Database::SameRole => is_member_of(attempt.database),
            Database::Replication => false,
            Database::Named(name) => name == attempt.database,
        };
        let is_role = |role: &Role| match role {
            Role::All => true,
            Role::MemberOf(group) => is_member_of(group),
            Role::Named(name) => name == attempt.user,
        };
        self.databases.iter().any(is_database) && self.roles.iter().any(is_role)
    }

    fn matches_connection(&self, attempt: Attempt<'_>) -> io::Result<bool> {
        let Peer::Tcp { client, .. } = attempt.peer else {
            return Ok(self.transport == Transport::Unix);
        };
        let is_transport = match self.transport {
            Transport::Tcp => true,
            Transport::Tls => attempt.is_tls,
            Transport::TcpWithoutTls => !attempt.is_tls,
            Transport::Unix | Transport::Gss => false,
        };
        // A listener on `[::]` reports its IPv4 clients with mapped IPv6 addresses.
        Ok(is_transport && self.address.contains(client.ip().to_canonical())?)
    }
}

impl Address {
    fn contains(self, client: IpAddr) -> io::Result<bool> {
        Ok(match self {
            Address::All => true,
            Address::Network { base, mask } => is_in_network(client, base, mask),
            Address::SameHost => os::interfaces()?.iter().any(|(own, _)| *own == client),
            Address::SameNet => os::interfaces()?.into_iter().any(|(own, mask)| {
                // As in PostgreSQL, an interface without a mask is a network of one host.
                let mask = mask.filter(|mask| !mask.is_unspecified());
                mask.map_or(own == client, |mask| is_in_network(client, own, mask))
            }),
        })
    }
}

fn is_in_network(client: IpAddr, base: IpAddr, mask: IpAddr) -> bool {
    match (client, base, mask) {
        (IpAddr::V4(client), IpAddr::V4(base), IpAddr::V4(mask)) => client & mask == base & mask,
        (IpAddr::V6(client), IpAddr::V6(base), IpAddr::V6(mask)) => client & mask == base & mask,
        _ => false,
    }
}

/// Reads the file. Invalid UTF-8 is replaced, because a comment may be in any encoding.
fn read(path: &Path) -> Result<String> {
    // Opening a pipe would block the reload forever.
    ensure!(fs::metadata(path)?.is_file(), "it is not a regular file");
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "the file is larger than {} MB. HINT: Combine records with lists, groups and networks.",
        FILE_BYTES_MAX >> 20
    );
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
