//! Merges the flags, a URL and libpq's environment variables into one login.

use std::path::Path;

use cortex_pg_client::ConnectionInfo;

use crate::{
    failure::{Failure, Result},
    options::LoginFlags,
};

/// The variables that replace a keyword of a connection string.
const VARIABLES: [(&str, &str); 9] = [
    ("PGHOST", "host"),
    ("PGPORT", "port"),
    ("PGUSER", "user"),
    ("PGDATABASE", "dbname"),
    ("PGPASSWORD", "password"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGAPPNAME", "application_name"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
];

/// The variables that give a setting its initial value.
const SETTINGS: [(&str, &str); 2] = [("PGTZ", "TimeZone"), ("PGDATESTYLE", "DateStyle")];

/// Variables that name a server. Ignoring them would send the statements to another server.
const UNSUPPORTED: [&str; 2] = ["PGSERVICE", "PGHOSTADDR"];

/// Options of libpq that the shell lacks, with the values that need no action. `*` is any value.
/// Only these keywords appear in messages, because any other word can be part of a password.
const OTHER_OPTIONS: [(&str, &[&str]); 20] = [
    ("channel_binding", &["disable", "prefer"]),
    ("client_encoding", &["UTF8", "UTF-8", "auto"]),
    ("fallback_application_name", &["*"]),
    ("gssencmode", &["disable", "prefer"]),
    ("hostaddr", &[]),
    ("keepalives", &["*"]),
    ("keepalives_count", &["*"]),
    ("keepalives_idle", &["*"]),
    ("keepalives_interval", &["*"]),
    ("load_balance_hosts", &["disable"]),
    ("passfile", &[]),
    ("replication", &[]),
    ("require_auth", &[]),
    ("service", &[]),
    ("sslcert", &[]),
    ("sslcrl", &[]),
    ("sslkey", &[]),
    ("sslnegotiation", &["postgres"]),
    ("target_session_attrs", &["any"]),
    ("tcp_user_timeout", &["*"]),
];

type Pairs = Vec<(String, String)>;

/// Returns the failure for a wrong flag, URL or variable, whose exit status is 2.
fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Failure::Connection(message.into()))
}

fn pair(keyword: &str, value: &str) -> (String, String) {
    (keyword.to_owned(), value.to_owned())
}

/// Returns an environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the login. Flags override the URL, which overrides the variables.
pub(crate) fn resolve(
    flags: &LoginFlags,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<ConnectionInfo> {
    let mut given = Pairs::new();
    for text in [&flags.url, &flags.database].into_iter().flatten() {
        given.extend(parsed(text)?.unwrap_or_else(|| vec![pair("dbname", text)]));
    }
    given.extend(flags.host.iter().map(|host| pair("host", host)));
    given.extend(flags.port.iter().map(|port| pair("port", &port.to_string())));
    let names_host = |pairs: &Pairs| pairs.iter().any(|it| it.0 == "host" && !it.1.is_empty());
    // CORTEX_LISTEN must not redirect a URL.
    let address = flags.connect.clone().or_else(|| variable("CORTEX_LISTEN"));
    if let Some(address) = address.as_deref().filter(|_| !names_host(&given)) {
        given.splice(..0, parsed(address)?.map_or_else(|| host_and_port(address), Ok)?);
    }
    let unsupported = UNSUPPORTED.iter().find(|name| variable(name).is_some());
    if let Some(name) = unsupported.filter(|_| !names_host(&given)) {
        return invalid(format!(
            "{name} is not supported: name the server with --connect or a URL"
        ));
    }
    given.extend(flags.user.iter().map(|user| pair("user", user)));
    if let Some(file) = &flags.tls_ca {
        given
            .extend([pair("sslmode", "verify-full"), pair("sslrootcert", &file.to_string_lossy())]);
    }
    let mut pairs = inherited(&variable);
    pairs.extend(supported(given)?);
    pairs.extend(default_root_certificate(&pairs, variable("HOME")));
    ConnectionInfo::from_pairs(pairs)
        .or_else(|error| invalid(format!("could not use the URL and the PG variables: {error}")))
}

/// Removes the options that need no action, and fails for the other options that the shell lacks.
fn supported(pairs: Pairs) -> Result<Pairs> {
    let mut kept = Pairs::new();
    for (keyword, value) in pairs {
        match OTHER_OPTIONS.iter().find(|it| it.0 == keyword) {
            None => kept.push((keyword, value)),
            Some((_, [])) => {
                return invalid(format!("connection option \"{keyword}\" is not supported"));
            }
            Some((_, values))
                if values.iter().any(|it| *it == "*" || it.eq_ignore_ascii_case(&value)) => {}
            Some((_, values)) => {
                let values = values.join(" or ");
                return invalid(format!("connection option \"{keyword}\" must be {values}"));
            }
        }
    }
    Ok(kept)
}

/// Returns libpq's default file, if `sslmode` needs a file and no option names one.
fn default_root_certificate(pairs: &Pairs, home: Option<String>) -> Option<(String, String)> {
    let last = |keyword: &str| pairs.iter().rfind(|it| it.0 == keyword && !it.1.is_empty());
    let is_needed = last("sslmode")?.1.starts_with("verify-") && last("sslrootcert").is_none();
    let file = Path::new(&home?).join(".postgresql/root.crt");
    (is_needed && file.exists()).then(|| pair("sslrootcert", &file.to_string_lossy()))
}

/// Returns the defaults, followed by the values of the variables.
fn inherited(variable: impl Fn(&str) -> Option<String>) -> Pairs {
    let mut pairs = vec![pair("host", "127.0.0.1"), pair("dbname", "postgres")];
    for (name, keyword) in VARIABLES {
        pairs.extend(variable(name).map(|value| pair(keyword, &value)));
    }
    let mut options = variable("PGOPTIONS").unwrap_or_default();
    for (name, setting) in SETTINGS {
        if let Some(value) = variable(name) {
            options += &format!(" -c {setting}={}", value.replace('\\', r"\\").replace(' ', r"\ "));
        }
    }
    pairs.push(pair("options", &options));
    pairs
}

/// Parses a URL or a connection string. Returns `None` for a plain name.
fn parsed(text: &str) -> Result<Option<Pairs>> {
    let scheme = text.split_once("://").map(|it| it.0).filter(|it| !it.contains('='));
    match scheme {
        None if !text.contains('=') => Ok(None),
        None | Some("postgres" | "postgresql") => match ConnectionInfo::pairs(text) {
            Ok(pairs) => Ok(Some(pairs)),
            Err(error) => invalid(format!("could not parse the connection string: {error}")),
        },
        Some(_) => invalid("a URL must begin with postgres:// or postgresql://"),
    }
}

/// Splits `--connect`. A listen address for all interfaces becomes the loopback address.
fn host_and_port(address: &str) -> Result<Pairs> {
    let split = address.rsplit_once(':').filter(|(_, port)| !port.contains(']'));
    if split.is_some_and(|(_, port)| port.parse::<u16>().is_err()) {
        // The value is not repeated, because it can be a mistyped URL with a password.
        return invalid("--connect must be HOST:PORT or a postgres:// URL");
    }
    let (host, port) = split.unwrap_or((address, ""));
    let host = match host.trim_matches(['[', ']']) {
        "0.0.0.0" => "127.0.0.1",
        "::" => "::1",
        host => host,
    };
    Ok(vec![pair("host", host), pair("port", port)])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `user@host:port/database`, or the error.
    fn login(flags: LoginFlags, variables: &[(&str, &str)]) -> String {
        let variable = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.into());
        match resolve(&flags, variable) {
            Ok(info) => {
                let (host, port) = info.addresses().next().expect("a host");
                format!("{}@{host}:{port}/{}", info.user, info.database.as_deref().unwrap_or(""))
            }
            Err(failure) => failure.message().expect("a message"),
        }
    }

    fn flags(url: Option<&str>, connect: Option<&str>) -> LoginFlags {
        let (url, connect) = (url.map(Into::into), connect.map(Into::into));
        LoginFlags { url, connect, ..LoginFlags::default() }
    }

    #[test]
    fn flags_override_the_url_which_overrides_the_variables() {
        let set = [("PGHOST", "h"), ("PGPORT", "1"), ("PGUSER", "u"), ("PGDATABASE", "d")];
        assert_eq!(login(flags(None, None), &[]), "postgres@127.0.0.1:5432/postgres");
        assert_eq!(login(flags(None, None), &set), "u@h:1/d");
        assert_eq!(login(flags(Some("shop"), Some("[::]:2")), &set), "u@::1:2/shop");
        assert_eq!(login(flags(None, Some("c")), &set), "u@c:1/d");
        assert_eq!(login(flags(None, Some("postgres://a@b:3/e")), &set), "a@b:3/e");
        assert_eq!(login(flags(Some("postgres://a@b"), Some("c:2")), &set), "a@b:1/d");
        assert_eq!(login(flags(Some("port=4 user=a"), Some("c:2")), &set), "a@c:4/d");
        let named = LoginFlags {
            user: Some("x".into()),
            database: Some("y".into()),
            ..flags(Some("postgres://a@b:3/e"), None)
        };
        assert_eq!(login(named, &set), "x@b:3/y");
    }

    #[test]
    fn listen_variable_ranks_between_the_flags_and_pghost() {
        let set = [("CORTEX_LISTEN", "0.0.0.0:2"), ("PGHOST", "h"), ("PGPORT", "1")];
        assert_eq!(login(flags(None, None), &set), "postgres@127.0.0.1:2/postgres");
        let named = LoginFlags { host: Some("a".into()), port: Some(3), ..flags(None, None) };
        assert_eq!(login(named, &set), "postgres@a:3/postgres");
    }

    #[test]
    fn option_of_libpq_is_ignored_only_if_it_needs_no_action() {
        let with = |query: &str| login(flags(Some(&format!("postgres://a?{query}")), None), &[]);
        assert_eq!(with("channel_binding=prefer&keepalives=1"), "postgres@a:5432/postgres");
        assert_eq!(
            with("channel_binding=require"),
            "connection option \"channel_binding\" must be disable or prefer"
        );
        assert_eq!(with("sslcert=a"), "connection option \"sslcert\" is not supported");
    }

    #[test]
    fn service_variable_is_rejected_unless_a_host_is_given() {
        let set = [("PGSERVICE", "production")];
        assert!(login(flags(None, None), &set).starts_with("PGSERVICE is not supported"));
        assert_eq!(login(flags(None, Some("c:2")), &set), "postgres@c:2/postgres");
    }

    #[test]
    fn errors_repeat_no_password() {
        let url = login(flags(Some("mysql://a:secret@b/c"), None), &[]);
        assert_eq!(url, "a URL must begin with postgres:// or postgresql://");
        let address = login(flags(None, Some("a:secret@b")), &[]);
        assert_eq!(address, "--connect must be HOST:PORT or a postgres:// URL");
    }
}
