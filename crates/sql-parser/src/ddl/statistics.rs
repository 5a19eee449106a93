//! The statements for extended statistics.

use super::{QualifiedName, SourceExpr};

#[derive(Clone, Debug, PartialEq)]
pub enum StatisticsCommand {
    Create(CreateStatistics),
    Alter { name: QualifiedName, if_exists: bool, change: StatisticsChange },
    Drop { names: Vec<QualifiedName>, if_exists: bool },
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateStatistics {
    pub name: Option<QualifiedName>,
    pub if_not_exists: bool,
    /// Empty for all kinds.
    pub kinds: Vec<String>,
    pub keys: Vec<SourceExpr>,
    pub table: QualifiedName,
}

#[derive(Clone, Debug, PartialEq)]
pub enum StatisticsChange {
    OwnerTo(String),
    RenameTo(String),
    SetSchema(String),
    /// A negative target restores the default.
    SetTarget(i64),
}

impl StatisticsCommand {
    pub fn tag(&self) -> &'static str {
        match self {
            StatisticsCommand::Create(_) => "CREATE STATISTICS",
            StatisticsCommand::Alter { .. } => "ALTER STATISTICS",
            StatisticsCommand::Drop { .. } => "DROP STATISTICS",
        }
    }
}
