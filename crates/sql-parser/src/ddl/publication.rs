//! The statements for publications.

use super::{QualifiedName, SourceExpr};

#[derive(Clone, Debug, PartialEq)]
pub enum PublicationCommand {
    Create {
        name: String,
        has_all_tables: bool,
        objects: PublicationObjects,
        options: Vec<(String, String)>,
    },
    Alter {
        name: String,
        change: PublicationChange,
    },
    Drop {
        names: Vec<String>,
        if_exists: bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub enum PublicationChange {
    Add(PublicationObjects),
    Set(PublicationObjects),
    Drop(PublicationObjects),
    Options(Vec<(String, String)>),
    OwnerTo(String),
    RenameTo(String),
}

/// The list after FOR, ADD, SET or DROP.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PublicationObjects {
    pub tables: Vec<PublicationTable>,
    /// `None` is CURRENT_SCHEMA.
    pub schemas: Vec<Option<String>>,
}

/// `name (columns) WHERE (filter)`
#[derive(Clone, Debug, PartialEq)]
pub struct PublicationTable {
    pub name: QualifiedName,
    pub is_only: bool,
    /// Empty without a column list.
    pub columns: Vec<String>,
    pub filter: Option<SourceExpr>,
}

/// `ALTER TABLE ... REPLICA IDENTITY`
#[derive(Clone, Debug, PartialEq)]
pub enum IdentityClause {
    Default,
    Full,
    Nothing,
    Index(String),
}

impl PublicationCommand {
    pub fn tag(&self) -> &'static str {
        match self {
            PublicationCommand::Create { .. } => "CREATE PUBLICATION",
            PublicationCommand::Alter { .. } => "ALTER PUBLICATION",
            PublicationCommand::Drop { .. } => "DROP PUBLICATION",
        }
    }
}
