//! Parses libpq's connection strings. No error repeats a value, which could be part of a password.

use std::{path::PathBuf, time::Duration};

use percent_encoding::percent_decode_str;

use crate::Error;

const PORT_DEFAULT: u16 = 5432;

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The accepted keywords, for messages.
const KEYWORDS: &str = "host, port, dbname, user, password, sslmode, sslrootcert, options, \
    application_name and connect_timeout";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum SslMode {
    Disable,
    Prefer,
    Require,
    Verify,
}

/// The address of a server, and the login for it.
#[derive(Clone)]
pub struct ConnectionInfo {
    /// Host names, addresses, or directories of Unix sockets.
    hosts: Vec<String>,
    /// One port for all hosts, or one for each.
    ports: Vec<u16>,
    pub user: String,
    pub database: Option<String>,
    pub password: Option<String>,
    pub(crate) ssl_mode: SslMode,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) options: String,
    pub(crate) application_name: Option<String>,
    pub(crate) connect_timeout: Duration,
}

impl ConnectionInfo {
    /// Parses `keyword=value` pairs or a URL. Unlike libpq, it reads no variable and no file.
    pub fn parse(text: &str) -> Result<ConnectionInfo, Error> {
        ConnectionInfo::from_pairs(ConnectionInfo::pairs(text)?)
    }

    /// Returns the keywords and values of a connection string or a URL.
    pub fn pairs(text: &str) -> Result<Vec<(String, String)>, Error> {
        let url = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"));
        url.map_or_else(|| pairs(text), url_pairs)
    }

    /// Applies keywords and values in order, and ignores empty values.
    pub fn from_pairs(pairs: Vec<(String, String)>) -> Result<ConnectionInfo, Error> {
        let mut info = ConnectionInfo {
            hosts: Vec::new(),
            ports: vec![PORT_DEFAULT],
            user: "postgres".to_owned(),
            database: None,
            password: None,
            ssl_mode: SslMode::Prefer,
            ca: None,
            options: String::new(),
            application_name: None,
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
        };
        for (keyword, value) in pairs {
            info.set(&keyword, value)?;
        }
        let (n_hosts, n_ports) = (info.hosts.len(), info.ports.len());
        if n_ports != 1 && n_ports != n_hosts {
            let message = format!("could not match {n_ports} port numbers to {n_hosts} hosts");
            return Err(Error::new(message));
        }
        match (info.ssl_mode, &info.ca) {
            (SslMode::Verify, None) => {
                return Err(Error::new("sslmode verify-ca and verify-full need sslrootcert"));
            }
            (SslMode::Prefer | SslMode::Require, Some(_)) => info.ssl_mode = SslMode::Verify,
            _ => {}
        }
        Ok(info)
    }

    /// Returns the servers to try, in order.
    pub fn addresses(&self) -> impl Iterator<Item = (&String, &u16)> {
        self.hosts.iter().zip(self.ports.iter().cycle())
    }

    fn set(&mut self, keyword: &str, value: String) -> Result<(), Error> {
        let invalid = || Error::new(format!("invalid value for connection option \"{keyword}\""));
        match keyword {
            _ if value.is_empty() => {}
            "host" => self.hosts = value.split(',').map(str::to_owned).collect(),
            "port" => {
                let port = |it: &str| if it.is_empty() { Ok(PORT_DEFAULT) } else { it.parse() };
                let ports = value.split(',').map(port).collect::<Result<_, _>>();
                self.ports = ports.map_err(|_| invalid())?;
            }
            "user" => self.user = value,
            "dbname" => self.database = Some(value),
            "password" => self.password = Some(value),
            "sslrootcert" => self.ca = Some(value.into()),
            "options" => self.options = value,
            "application_name" => self.application_name = Some(value),
            "connect_timeout" => {
                let seconds: u32 = value.parse().map_err(|_| invalid())?;
                if seconds > 0 {
                    self.connect_timeout = Duration::from_secs(seconds.into());
                }
            }
            "sslmode" => {
                self.ssl_mode = match value.as_str() {
                    "disable" => SslMode::Disable,
                    "allow" | "prefer" => SslMode::Prefer,
                    "require" => SslMode::Require,
                    "verify-ca" | "verify-full" => SslMode::Verify,
                    _ => return Err(invalid()),
                }
            }
            _ => return Err(Error::new(format!("the only connection options are {KEYWORDS}"))),
        }
        Ok(())
    }
}

fn pairs(mut text: &str) -> Result<Vec<(String, String)>, Error> {
    let mut pairs = Vec::new();
    while !text.trim_start().is_empty() {
        let missing = || Error::new("missing \"=\" in connection info string");
        let (keyword, rest) = text.split_once('=').ok_or_else(missing)?;
        let rest = rest.trim_start();
        let (is_quoted, mut value) = (rest.starts_with('\''), String::new());
        let mut characters = rest[usize::from(is_quoted)..].chars();
        loop {
            match characters.next() {
                None if is_quoted => {
                    return Err(Error::new("unterminated quoted string in connection info string"));
                }
                None => break,
                Some('\'') if is_quoted => break,
                Some(it) if it.is_whitespace() && !is_quoted => break,
                Some('\\') => value.extend(characters.next()),
                Some(it) => value.push(it),
            }
        }
        pairs.push((keyword.trim().to_owned(), value));
        text = characters.as_str();
    }
    Ok(pairs)
}

fn url_pairs(url: &str) -> Result<Vec<(String, String)>, Error> {
    let (login, rest) = match url.find(['@', '/']) {
        Some(at) if url[at..].starts_with('@') => (&url[..at], &url[at + 1..]),
        _ => ("", url),
    };
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = address
        .split(',')
        .map(|it| it.rsplit_once(':').filter(|it| !it.1.contains(']')).unwrap_or((it, "")))
        .map(|(host, port)| (host.trim_matches(['[', ']']), port))
        .unzip();
    let (host, port) = (&*hosts.join(","), &*ports.join(","));
    let mut pairs = vec![
        ("user", user),
        ("password", password),
        ("host", host),
        ("port", port),
        ("dbname", database),
    ];
    for parameter in query.split('&').filter(|it| !it.is_empty()) {
        let missing = || Error::new("missing key/value separator \"=\" in URI query parameter");
        pairs.push(parameter.split_once('=').ok_or_else(missing)?);
    }
    let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    Ok(pairs.into_iter().map(|(keyword, value)| (decoded(keyword), decoded(value))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_and_urls_give_the_same_login() -> Result<(), Error> {
        for text in [
            r"host = ::1,b port=6,5432 user=ann password='p@ \'s' dbname=shop sslrootcert=/ca.pem",
            "postgres://ann:p%40%20's@[::1]:6,b/shop?sslrootcert=%2Fca.pem",
        ] {
            let info = ConnectionInfo::parse(text)?;
            let addresses = Vec::from_iter(info.addresses().map(|it| (it.0.as_str(), *it.1)));
            assert_eq!((addresses, &*info.user), (vec![("::1", 6), ("b", 5432)], "ann"));
            assert_eq!(info.password.as_deref(), Some("p@ 's"));
            assert_eq!(info.database.as_deref(), Some("shop"));
            assert!(info.ssl_mode == SslMode::Verify);
        }
        Ok(())
    }

    #[test]
    fn errors_repeat_no_part_of_a_password() {
        for text in ["password=a secret", "password=a secret=b", "password='secret", "port=secret"]
        {
            let error = ConnectionInfo::parse(text).err().expect("an error");
            assert!(!error.message.contains("secret"), "{error}");
        }
    }
}
