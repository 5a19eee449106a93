//! The commands that change the owner or the privileges of large objects.

use super::{
    DdlCommand,
    access::PrivilegeChange,
    cursor::{Cursor, Parsed},
};

#[derive(Clone, Debug, PartialEq)]
pub enum LargeObjectCommand {
    OwnerTo { object: u32, role: String },
    Privileges { objects: Vec<u32>, change: PrivilegeChange },
}

impl LargeObjectCommand {
    pub(crate) fn tag(&self) -> &'static str {
        match self {
            LargeObjectCommand::OwnerTo { .. } => "ALTER LARGE OBJECT",
            LargeObjectCommand::Privileges { change, .. } if change.is_revoke => "REVOKE",
            LargeObjectCommand::Privileges { .. } => "GRANT",
        }
    }
}

impl Cursor<'_, '_> {
    pub(super) fn large_object(&mut self) -> Parsed<u32> {
        let unexpected = self.unexpected();
        u32::try_from(self.integer()?).map_err(|_| unexpected)
    }

    /// Parses the rest of ALTER LARGE OBJECT.
    pub(super) fn alter_large_object(&mut self) -> Parsed<DdlCommand> {
        let object = self.large_object()?;
        self.expect("owner to")?;
        let command = LargeObjectCommand::OwnerTo { object, role: self.role_name()? };
        Ok(DdlCommand::LargeObject(Box::new(command)))
    }
}
