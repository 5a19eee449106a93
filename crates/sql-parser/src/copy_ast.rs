//! The syntax tree of COPY, which `copy` parses.

use cortex_shard_api::encoding::Encoding;
use sqlparser::ast::Expr;

use crate::ast::Ast;

#[derive(Clone, Debug, PartialEq)]
pub struct CopyStatement {
    pub source: CopySource,
    pub direction: CopyDirection,
    pub options: CopyOptions,
    /// The WHERE condition of COPY FROM.
    pub filter: Option<Expr>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CopySource {
    Table {
        name: Vec<String>,
        columns: Vec<String>,
    },
    /// In either language.
    Query(Box<Ast>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyDirection {
    FromStdin,
    ToStdout,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CopyFormat {
    #[default]
    Text,
    Csv,
    Binary,
}

/// Options as given; defaults depend on the format and are filled in by the codec.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CopyOptions {
    pub format: CopyFormat,
    pub delimiter: Option<String>,
    pub null: Option<String>,
    pub header: bool,
    pub header_match: bool,
    pub quote: Option<String>,
    pub escape: Option<String>,
    /// `Some(vec![])` is `*`.
    pub force_quote: Option<Vec<String>>,
    pub force_not_null: Option<Vec<String>>,
    pub force_null: Option<Vec<String>>,
    pub encoding: Option<Encoding>,
}
