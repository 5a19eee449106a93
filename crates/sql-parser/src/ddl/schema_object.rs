//! Syntax trees of the commands for collations, operators and text search objects.

use super::{QualifiedName, routine::TypeName};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectClass {
    Collation,
    SearchConfiguration,
    SearchDictionary,
    /// Outside of CREATE, its name is a signature: `=== (int, int)`.
    Operator,
}

impl ObjectClass {
    pub(super) const ALL: [ObjectClass; 4] = [
        ObjectClass::Operator,
        ObjectClass::Collation,
        ObjectClass::SearchConfiguration,
        ObjectClass::SearchDictionary,
    ];

    pub const fn words(self) -> &'static str {
        match self {
            ObjectClass::Collation => "collation",
            ObjectClass::Operator => "operator",
            ObjectClass::SearchConfiguration => "text search configuration",
            ObjectClass::SearchDictionary => "text search dictionary",
        }
    }
}

/// An item of the list that defines an object: `name [= value]`.
#[derive(Clone, Debug, PartialEq)]
pub struct DefinitionOption {
    pub name: String,
    pub value: Option<OptionValue>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum OptionValue {
    /// A string or a number.
    Text(String),
    Name(QualifiedName),
    Type(TypeName),
    Operator(String),
}

#[derive(Clone, Debug, PartialEq)]
pub enum ObjectChange {
    RenameTo(String),
    OwnerTo(String),
    SetSchema(String),
    RefreshVersion,
    Options(Vec<DefinitionOption>),
    /// ADD MAPPING or ALTER MAPPING, with WITH.
    SetMapping {
        is_added: bool,
        tokens: Vec<String>,
        dictionaries: Vec<QualifiedName>,
    },
    /// Without tokens, the change applies to all.
    ReplaceDictionary {
        tokens: Vec<String>,
        old: QualifiedName,
        new: QualifiedName,
    },
    DropMapping {
        if_exists: bool,
        tokens: Vec<String>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub enum ObjectAction {
    /// `CREATE COLLATION ... FROM name` has the option `from`.
    Create {
        name: QualifiedName,
        if_not_exists: bool,
        options: Vec<DefinitionOption>,
    },
    Alter {
        name: QualifiedName,
        change: ObjectChange,
    },
    Drop {
        names: Vec<QualifiedName>,
        if_exists: bool,
        cascade: bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct ObjectCommand {
    pub class: ObjectClass,
    pub action: ObjectAction,
}

impl ObjectCommand {
    pub(crate) fn tag(&self) -> &'static str {
        let [create, alter, drop] = match self.class {
            ObjectClass::Collation => ["CREATE COLLATION", "ALTER COLLATION", "DROP COLLATION"],
            ObjectClass::Operator => ["CREATE OPERATOR", "ALTER OPERATOR", "DROP OPERATOR"],
            ObjectClass::SearchConfiguration => [
                "CREATE TEXT SEARCH CONFIGURATION",
                "ALTER TEXT SEARCH CONFIGURATION",
                "DROP TEXT SEARCH CONFIGURATION",
            ],
            ObjectClass::SearchDictionary => [
                "CREATE TEXT SEARCH DICTIONARY",
                "ALTER TEXT SEARCH DICTIONARY",
                "DROP TEXT SEARCH DICTIONARY",
            ],
        };
        match self.action {
            ObjectAction::Create { .. } => create,
            ObjectAction::Alter { .. } => alter,
            ObjectAction::Drop { .. } => drop,
        }
    }
}
