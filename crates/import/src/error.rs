//! The meaning of a server error for the rows that a statement wrote (docs/errors.md).

use anyhow::anyhow;
use tokio_postgres::Error;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Failure {
    /// A row is invalid. Nothing was committed.
    BadRow,
    /// A conflict with another transaction. Nothing was committed, and a retry can succeed.
    Conflict,
    /// Any other error that commits nothing.
    RolledBack,
    /// Some or all rows may be committed, so a retry could store them twice.
    Unknown,
}

impl Failure {
    pub fn of(error: &Error) -> Failure {
        error.code().map_or(Failure::Unknown, |code| Failure::of_code(code.code()))
    }

    /// Classifies an error of a COPY whose end was not sent, and which therefore cannot commit.
    pub fn before_commit(error: &Error) -> Failure {
        match Failure::of(error) {
            Failure::Unknown => Failure::RolledBack,
            failure => failure,
        }
    }

    fn of_code(code: &str) -> Failure {
        match (code, code.get(..2).unwrap_or_default()) {
            ("CX001" | "40003" | "57P01" | "57P02" | "58030", _) | (_, "08" | "XX") => {
                Failure::Unknown
            }
            ("40001" | "40P01", _) => Failure::Conflict,
            ("54000" | "54001", _) | (_, "22" | "23") => Failure::BadRow,
            _ => Failure::RolledBack,
        }
    }
}

/// Returns the server's message with its code, detail and hint, on one line.
pub fn describe(error: &Error) -> String {
    let Some(server) = error.as_db_error() else {
        return match std::error::Error::source(error) {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        };
    };
    let mut text = format!("{} ({})", server.message(), server.code().code());
    for (label, part) in [("DETAIL", server.detail()), ("HINT", server.hint())] {
        if let Some(part) = part {
            text += &format!(" {label}: {part}");
        }
    }
    text.replace('\n', " ")
}

/// Converts an error, keeping the server's message.
pub fn server(error: Error) -> anyhow::Error {
    anyhow!(describe(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_and_unknown_commits_are_never_retried() {
        for code in ["CX001", "40003", "57P01", "08006", "XX000"] {
            assert_eq!(Failure::of_code(code), Failure::Unknown, "{code}");
        }
        assert_eq!(Failure::of_code("40P01"), Failure::Conflict);
        assert_eq!(Failure::of_code("23505"), Failure::BadRow);
        assert_eq!(Failure::of_code("58000"), Failure::RolledBack);
    }
}
