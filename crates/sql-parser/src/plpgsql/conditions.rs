//! The names of error conditions, as PostgreSQL 15 defines them.

/// What an exception handler catches.
#[derive(Clone, Debug)]
pub enum Condition {
    /// Everything except cancellations and failed assertions.
    Others,
    /// One SQLSTATE, or its class if it ends in `000`.
    State(String),
}

impl Condition {
    pub fn matches(&self, code: &str) -> bool {
        match self {
            Condition::Others => !matches!(code, "57014" | "P0004"),
            Condition::State(state) => {
                code == state || state.strip_suffix("000").is_some_and(|it| code.starts_with(it))
            }
        }
    }
}

/// Returns all SQLSTATEs of a name. A few names have two.
pub(super) fn codes_of(name: &str) -> impl Iterator<Item = &'static str> {
    let rows = include_str!("conditions.tsv").lines().filter_map(|line| line.split_once('\t'));
    rows.filter(move |(_, other)| *other == name).map(|(code, _)| code)
}

/// Returns the SQLSTATE that RAISE gives a named condition.
pub fn code_of(name: &str) -> Option<&'static str> {
    codes_of(name).next()
}

/// True for five digits or capital letters.
pub fn is_sqlstate(text: &str) -> bool {
    text.len() == 5 && text.bytes().all(|it| it.is_ascii_digit() || it.is_ascii_uppercase())
}
