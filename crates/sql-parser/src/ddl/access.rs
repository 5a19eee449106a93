//! The statements for privileges, memberships and row-level security policies.

use serde::{Deserialize, Serialize};

use super::{Grant, QualifiedName, SourceExpr};

/// A statement that changes what roles may do.
#[derive(Clone, Debug, PartialEq)]
pub enum AccessCommand {
    /// GRANT or REVOKE on existing objects.
    Privileges {
        change: PrivilegeChange,
        class: ObjectClass,
        objects: GrantedObjects,
    },
    /// ALTER DEFAULT PRIVILEGES
    Defaults {
        roles: Vec<String>,
        schemas: Vec<String>,
        change: PrivilegeChange,
        class: ObjectClass,
    },
    Membership(MembershipChange),
    /// CREATE POLICY
    CreatePolicy {
        policy: PolicyDefinition,
        is_permissive: bool,
        command: PolicyCommand,
    },
    AlterPolicy(PolicyDefinition),
    RenamePolicy {
        name: String,
        table: QualifiedName,
        to: String,
    },
    DropPolicy {
        name: String,
        table: QualifiedName,
        if_exists: bool,
    },
    ReassignOwned {
        roles: Vec<String>,
        to: String,
    },
    DropOwned {
        roles: Vec<String>,
        cascade: bool,
    },
}

/// The parts of GRANT and REVOKE other than the objects.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PrivilegeChange {
    pub is_revoke: bool,
    /// Each name with its columns. The name `all` stands for ALL PRIVILEGES.
    pub privileges: Vec<(String, Vec<String>)>,
    pub grantees: Vec<String>,
    /// WITH GRANT OPTION, or GRANT OPTION FOR.
    pub has_option: bool,
    pub granted_by: Option<String>,
    pub cascade: bool,
}

/// GRANT or REVOKE of roles.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MembershipChange {
    pub is_revoke: bool,
    pub roles: Vec<String>,
    pub members: Vec<String>,
    /// WITH ADMIN OPTION, or ADMIN OPTION FOR.
    pub has_option: bool,
    pub granted_by: Option<String>,
}

/// The word after ON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectClass {
    Table,
    Sequence,
    Schema,
    Database,
    Type,
    Domain,
    Function,
    Procedure,
    Routine,
    Language,
    Tablespace,
}

impl ObjectClass {
    pub(crate) const WORDS: [(&str, ObjectClass); 11] = [
        ("table", ObjectClass::Table),
        ("sequence", ObjectClass::Sequence),
        ("schema", ObjectClass::Schema),
        ("database", ObjectClass::Database),
        ("type", ObjectClass::Type),
        ("domain", ObjectClass::Domain),
        ("function", ObjectClass::Function),
        ("routine", ObjectClass::Routine),
        ("procedure", ObjectClass::Procedure),
        ("language", ObjectClass::Language),
        ("tablespace", ObjectClass::Tablespace),
    ];

    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|it| it.1 == self).map_or("", |it| it.0)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum GrantedObjects {
    Named(Vec<QualifiedName>),
    Routines(Vec<super::routine::RoutineName>),
    /// `ALL ... IN SCHEMA`
    InSchemas(Vec<String>),
}

/// The parts that CREATE POLICY and ALTER POLICY share.
#[derive(Clone, Debug, PartialEq)]
pub struct PolicyDefinition {
    pub name: String,
    pub table: QualifiedName,
    /// Empty without TO.
    pub roles: Vec<String>,
    pub using: Option<SourceExpr>,
    pub check: Option<SourceExpr>,
}

/// The statements to which a policy applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyCommand {
    All,
    Select,
    Insert,
    Update,
    Delete,
}

impl PolicyCommand {
    pub fn keyword(self) -> &'static str {
        match self {
            PolicyCommand::All => "ALL",
            PolicyCommand::Select => "SELECT",
            PolicyCommand::Insert => "INSERT",
            PolicyCommand::Update => "UPDATE",
            PolicyCommand::Delete => "DELETE",
        }
    }
}

impl AccessCommand {
    pub(super) fn tag(&self) -> &'static str {
        match self {
            AccessCommand::Privileges { change, .. } if change.is_revoke => "REVOKE",
            AccessCommand::Privileges { .. } => "GRANT",
            AccessCommand::Defaults { .. } => "ALTER DEFAULT PRIVILEGES",
            AccessCommand::Membership(change) if change.is_revoke => "REVOKE ROLE",
            AccessCommand::Membership(_) => "GRANT ROLE",
            AccessCommand::CreatePolicy { .. } => "CREATE POLICY",
            AccessCommand::AlterPolicy(_) | AccessCommand::RenamePolicy { .. } => "ALTER POLICY",
            AccessCommand::DropPolicy { .. } => "DROP POLICY",
            AccessCommand::ReassignOwned { .. } => "REASSIGN OWNED",
            AccessCommand::DropOwned { .. } => "DROP OWNED",
        }
    }
}

impl From<Grant> for AccessCommand {
    /// Converts the form of release 0.2, which has no list of privileges and so means ALL.
    fn from(Grant { revoke: is_revoke, grantees, relations, roles }: Grant) -> AccessCommand {
        if !roles.is_empty() {
            return AccessCommand::Membership(MembershipChange {
                is_revoke,
                roles,
                members: grantees,
                ..Default::default()
            });
        }
        let privileges = vec![("all".to_owned(), Vec::new())];
        let change = PrivilegeChange { is_revoke, privileges, grantees, ..Default::default() };
        AccessCommand::Privileges {
            change,
            class: ObjectClass::Table,
            objects: GrantedObjects::Named(relations),
        }
    }
}
