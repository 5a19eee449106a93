//! Turns the fields of a record into a rule. Rejects everything that the server would not enforce.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    slice,
};

use super::{Address, Database, Method, Problem, Role, Rule, Transport, problem, tokens::Token};

const RECORD_HINT: &str =
    "Write \"local DATABASE USER METHOD\" or \"host DATABASE USER ADDRESS METHOD\".";
const ADDRESS_HINT: &str =
    "Write a network such as 10.0.0.0/8 or 10.0.0.0 255.0.0.0, or all, samehost or samenet.";
const METHOD_HINT: &str = "Use scram-sha-256, md5, password, peer, trust or reject.";

/// PostgreSQL's other methods.
const UNSUPPORTED_METHODS: [&str; 8] =
    ["ident", "gss", "sspi", "pam", "bsd", "ldap", "cert", "radius"];

/// The unread fields of a record.
struct Fields<'a>(slice::Iter<'a, Vec<Token>>);

impl<'a> Fields<'a> {
    fn list(&mut self, what: &str) -> Result<&'a [Token], Problem> {
        let Some(field) = self.0.next() else {
            return problem(format!("end-of-line before {what}"), RECORD_HINT);
        };
        let is_file = |token: &&Token| token.keyword().starts_with('@') && token.text.len() > 1;
        match field.iter().find(is_file) {
            Some(file) => problem(
                format!("included file \"{}\" is not supported", file.text),
                "Write the file's contents in the record.",
            ),
            None => Ok(field),
        }
    }

    fn single(&mut self, what: &str) -> Result<&'a Token, Problem> {
        match self.list(what)? {
            [token] => Ok(token),
            _ => problem(
                format!("multiple values specified for {what}"),
                "Write one record for each value.",
            ),
        }
    }
}

/// Returns the rule of a record, or `None` for an empty line or a comment.
pub(super) fn rule(line: usize, fields: &[Vec<Token>]) -> Result<Option<Rule>, Problem> {
    if fields.is_empty() {
        return Ok(None);
    }
    let mut fields = Fields(fields.iter());
    let transport = transport(&fields.single("connection type")?.text)?;
    let databases = fields.list("database specification")?.iter().map(database);
    let databases = databases.collect::<Result<_, _>>()?;
    let roles = fields.list("role specification")?.iter().map(role).collect::<Result<_, _>>()?;
    let address = if transport == Transport::Unix { Address::All } else { address(&mut fields)? };
    let method = method(&fields.single("authentication method")?.text, transport)?;
    if let Some(option) = fields.0.flatten().next() {
        // The value may be a secret.
        let name = option.text.split('=').next().unwrap_or_default();
        return problem(
            format!("authentication option \"{name}\" is not supported"),
            "Remove everything after the method.",
        );
    }
    Ok(Some(Rule { line, transport, databases, roles, address, method }))
}

fn transport(name: &str) -> Result<Transport, Problem> {
    match name {
        "local" => Ok(Transport::Unix),
        "host" | "hostnogssenc" => Ok(Transport::Tcp),
        "hostssl" => Ok(Transport::Tls),
        "hostnossl" => Ok(Transport::TcpWithoutTls),
        "hostgssenc" => Ok(Transport::Gss),
        _ => problem(
            format!("invalid connection type \"{name}\""),
            "Use local, host, hostssl or hostnossl.",
        ),
    }
}

fn database(token: &Token) -> Result<Database, Problem> {
    Ok(match token.keyword() {
        "all" => Database::All,
        "sameuser" => Database::SameUser,
        "samerole" | "samegroup" => Database::SameRole,
        "replication" => Database::Replication,
        _ => Database::Named(name(token)?),
    })
}

fn role(token: &Token) -> Result<Role, Problem> {
    match token.keyword().strip_prefix('+') {
        Some("") => problem("missing role name after \"+\"", "Write +NAME without a space."),
        Some(group) => Ok(Role::MemberOf(group.to_owned())),
        None if token.keyword() == "all" => Ok(Role::All),
        None => name(token).map(Role::Named),
    }
}

/// Rejects the regular expressions of PostgreSQL 16, which would silently match nothing.
fn name(token: &Token) -> Result<String, Problem> {
    if token.keyword().starts_with('/') {
        return problem(
            format!("regular expression \"{}\" is not supported", token.text),
            "List the names, or quote a name that begins with a slash.",
        );
    }
    Ok(token.text.clone())
}

fn address(fields: &mut Fields<'_>) -> Result<Address, Problem> {
    let token = fields.single("IP address specification")?;
    match token.keyword() {
        "all" => return Ok(Address::All),
        "samehost" => return Ok(Address::SameHost),
        "samenet" => return Ok(Address::SameNet),
        _ => {}
    }
    let text = token.text.as_str();
    let (base, length) = text.split_once('/').map_or((text, None), |(base, it)| (base, Some(it)));
    let Ok(base) = base.parse::<IpAddr>() else {
        let message = format!("\"{text}\" is not an IP address, and host names are not supported");
        return problem(message, ADDRESS_HINT);
    };
    let mask = match length {
        Some(length) => match length.parse().ok().and_then(|length| prefix_mask(base, length)) {
            Some(mask) => mask,
            None => {
                return problem(format!("invalid CIDR mask in address \"{text}\""), ADDRESS_HINT);
            }
        },
        None => {
            let mask = &fields.single("netmask specification")?.text;
            match mask.parse::<IpAddr>() {
                Ok(mask) if mask.is_ipv4() == base.is_ipv4() => mask,
                Ok(_) => return problem("IP address and mask do not match", ADDRESS_HINT),
                Err(_) => return problem(format!("invalid IP mask \"{mask}\""), ADDRESS_HINT),
            }
        }
    };
    Ok(Address::Network { base, mask })
}

/// Returns the mask with `length` leading ones, or `None` if the address has fewer bits.
fn prefix_mask(base: IpAddr, length: u32) -> Option<IpAddr> {
    Some(match base {
        IpAddr::V4(_) => {
            let n_zeros = u32::BITS.checked_sub(length)?;
            Ipv4Addr::from_bits(u32::MAX.checked_shl(n_zeros).unwrap_or(0)).into()
        }
        IpAddr::V6(_) => {
            let n_zeros = u128::BITS.checked_sub(length)?;
            Ipv6Addr::from_bits(u128::MAX.checked_shl(n_zeros).unwrap_or(0)).into()
        }
    })
}

fn method(name: &str, transport: Transport) -> Result<Method, Problem> {
    match name {
        "trust" => Ok(Method::Trust),
        "reject" => Ok(Method::Reject),
        // PostgreSQL also uses SCRAM for md5 if the stored password is a SCRAM verifier.
        "scram-sha-256" | "md5" => Ok(Method::Scram),
        "password" => Ok(Method::Password),
        // PostgreSQL reads ident in a local record as peer.
        "peer" | "ident" if transport == Transport::Unix => Ok(Method::Peer),
        "peer" => problem(
            "peer authentication is only supported on local sockets",
            "Use a local record, or the method scram-sha-256.",
        ),
        _ if UNSUPPORTED_METHODS.contains(&name) => {
            problem(format!("authentication method \"{name}\" is not supported"), METHOD_HINT)
        }
        _ => problem(format!("invalid authentication method \"{name}\""), METHOD_HINT),
    }
}
