//! The commands that change the owners and the privileges of large objects.

use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::edit::EVERYBODY;
use cortex_shard_api::{Datum, Oid, SqlType};
use cortex_sql_parser::ddl::{
    DdlCommand, ObjectKind,
    access::{AccessCommand, PrivilegeChange},
    large_object::LargeObjectCommand,
};

use super::{
    object::{LargeObject, Privilege},
    tables::{self, Statement, run},
};
use crate::session::Session;

const OF_ROLE: Statement = Statement(
    "SELECT id FROM pg_toast.large_objects WHERE owner = $1 OR $1 = ANY (readers || writers) ORDER BY id LIMIT 100",
    &[SqlType::Oid],
);
const REASSIGN: Statement = Statement(
    "UPDATE pg_toast.large_objects
     SET owner = $2, readers = array_replace(readers, $1, $2), writers = array_replace(writers, $1, $2)
     WHERE owner = $1",
    &[SqlType::Oid, SqlType::Oid],
);
const DROP_OWNED: [Statement; 3] = [
    Statement(
        "DELETE FROM pg_toast.large_object_pages WHERE id IN (SELECT id FROM pg_toast.large_objects WHERE owner = $1)",
        &[SqlType::Oid],
    ),
    Statement("DELETE FROM pg_toast.large_objects WHERE owner = $1", &[SqlType::Oid]),
    Statement(
        "UPDATE pg_toast.large_objects SET readers = array_remove(readers, $1), writers = array_remove(writers, $1)
         WHERE $1 = ANY (readers || writers)",
        &[SqlType::Oid],
    ),
];

fn role(session: &Session, name: &str) -> Result<Oid, PgError> {
    let name = match name {
        "current_user" | "current_role" => return Ok(session.settings.current_role()),
        "session_user" => return Ok(session.settings.session_role()),
        name => name,
    };
    session.catalog().role_by_name(name).map(|it| it.oid).ok_or_else(|| {
        PgError::new(SqlState::UNDEFINED_OBJECT, format!("role \"{name}\" does not exist"))
    })
}

/// Locks an object of the current role.
async fn lock_own(session: &mut Session, id: u32) -> Result<LargeObject, PgError> {
    LargeObject::find(session, id).await?.require_owner(session)?;
    let object = LargeObject::lock(session, id).await?;
    object.require_owner(session).map(|()| object)
}

pub(crate) async fn run_command(
    session: &mut Session,
    command: &LargeObjectCommand,
) -> Result<(), PgError> {
    match command {
        LargeObjectCommand::OwnerTo { object, role: name } => {
            let (owner, mut object) = (role(session, name)?, lock_own(session, *object).await?);
            session.catalog().authority(session.settings.current_role()).require_member(owner)?;
            let previous = std::mem::replace(&mut object.owner, owner);
            let grantees = object.grantees.iter_mut().flatten().flatten();
            grantees.filter(|it| **it == previous).for_each(|it| *it = owner);
            object.store(session).await
        }
        LargeObjectCommand::Privileges { objects, change } => {
            let privileges = privileges_of(change)?;
            let grantee =
                |name: &String| if name == "public" { Ok(EVERYBODY) } else { role(session, name) };
            let roles = change.grantees.iter().map(grantee).collect::<Result<Vec<_>, _>>()?;
            for id in objects {
                let mut object = lock_own(session, *id).await?;
                let lists = object.grantees.get_or_insert([vec![object.owner], vec![object.owner]]);
                for privilege in &privileges {
                    let list = &mut lists[*privilege as usize];
                    list.retain(|it| !roles.contains(it));
                    list.extend(roles.iter().filter(|_| !change.is_revoke));
                }
                object.store(session).await?;
            }
            Ok(())
        }
    }
}

fn privileges_of(change: &PrivilegeChange) -> Result<Vec<Privilege>, PgError> {
    if change.has_option || change.granted_by.is_some() {
        return Err(PgError::unsupported(
            "grant options and GRANTED BY are not supported for large objects",
            "Let the owner grant each privilege.",
        ));
    }
    let mut all = Vec::new();
    for (name, columns) in &change.privileges {
        all.extend(match name.as_str() {
            "select" if columns.is_empty() => &[Privilege::Select][..],
            "update" if columns.is_empty() => &[Privilege::Update],
            "all" if columns.is_empty() => &[Privilege::Select, Privilege::Update],
            _ => {
                let message =
                    format!("invalid privilege type {} for large object", name.to_uppercase());
                return Err(PgError::new(SqlState("0LP01"), message));
            }
        });
    }
    Ok(all)
}

/// Returns the roles whose large objects a schema change concerns, before it changes the roles.
pub(crate) fn concerned_roles(session: &Session, command: &DdlCommand) -> Vec<Oid> {
    let names: Vec<&String> = match command {
        DdlCommand::Drop(drop) if drop.kind == ObjectKind::Role => {
            drop.names.iter().map(|it| &it.name).collect()
        }
        DdlCommand::Access(command) => match &**command {
            AccessCommand::ReassignOwned { roles, .. } | AccessCommand::DropOwned { roles, .. } => {
                roles.iter().collect()
            }
            _ => return Vec::new(),
        },
        _ => return Vec::new(),
    };
    let roles = names.into_iter().filter_map(|it| role(session, it).ok());
    roles.filter(|_| tables::exist(session)).collect()
}

/// Applies DROP ROLE, REASSIGN OWNED or DROP OWNED, whose privileges the planner has checked.
pub(crate) async fn follow_roles(
    session: &mut Session,
    command: &DdlCommand,
    roles: Vec<Oid>,
) -> Result<(), PgError> {
    for old in roles.into_iter().map(|it| Datum::Oid(it.0)) {
        let DdlCommand::Access(command) = command else {
            let objects = run(session, &OF_ROLE, vec![old]).await?.into_iter().flatten();
            let line = |it| {
                if let Datum::Oid(id) = it { Some(format!("large object {id}")) } else { None }
            };
            let lines = Vec::from_iter(objects.filter_map(line));
            if lines.is_empty() {
                continue;
            }
            return Err(PgError::new(
                SqlState("2BP01"),
                "role cannot be dropped because some objects depend on it",
            )
            .with_detail(lines.join("\n"))
            .with_hint("Run REASSIGN OWNED and DROP OWNED first."));
        };
        if let AccessCommand::ReassignOwned { to, .. } = &**command {
            let new = Datum::Oid(role(session, to)?.0);
            run(session, &REASSIGN, vec![old, new]).await?;
        } else {
            for statement in &DROP_OWNED {
                run(session, statement, vec![old.clone()]).await?;
            }
        }
    }
    Ok(())
}
