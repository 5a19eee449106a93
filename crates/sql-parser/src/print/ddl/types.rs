//! Prints type names, and the statements for enum types and domains.

use cortex_shard_api::{TypeMod, collation::Collation, value::text::type_name};

use super::Printer;
use crate::ddl::{
    AlterDomain, AlterType, CreateDomain, DomainChange, DomainConstraint, NamedType, Neighbour,
    TypeChange,
};

impl Printer {
    /// Appends a user's type if there is one, and the built-in type otherwise.
    pub(super) fn column_type(&mut self, ty: TypeMod, named: Option<&NamedType>) -> &mut Self {
        match named {
            Some(NamedType { name, is_array }) => self.qualified(name).text_if(*is_array, "[]"),
            None => self.text(&type_name(ty)),
        }
    }

    pub(super) fn collation(
        &mut self,
        built_in: Option<Collation>,
        named: &Option<crate::ddl::QualifiedName>,
    ) -> &mut Self {
        self.optional(" COLLATE ", &built_in, |it, collation| it.label(collation.name()));
        self.optional(" COLLATE ", named, Self::qualified)
    }

    pub(super) fn alter_type(&mut self, alter: &AlterType) -> &mut Self {
        self.text("ALTER TYPE ").qualified(&alter.name);
        match &alter.change {
            TypeChange::AddValue { label, if_not_exists, neighbour } => {
                self.text(" ADD VALUE ").if_not_exists(*if_not_exists).string(label);
                self.optional(" ", neighbour, |it, neighbour| match neighbour {
                    Neighbour::Before(other) => it.text("BEFORE ").string(other),
                    Neighbour::After(other) => it.text("AFTER ").string(other),
                })
            }
            TypeChange::RenameValue { from, to } => {
                self.text(" RENAME VALUE ").string(from).text(" TO ").string(to)
            }
            TypeChange::Attributes(changes) => self.text(" ").list(changes, Self::attribute_change),
            TypeChange::RenameTo(name) => self.text(" RENAME TO ").label(name),
            TypeChange::OwnerTo(owner) => self.text(" OWNER TO ").role(owner),
            TypeChange::SetSchema(schema) => self.text(" SET SCHEMA ").label(schema),
        }
    }

    pub(super) fn create_domain(&mut self, domain: &CreateDomain) -> &mut Self {
        let CreateDomain {
            name,
            ty,
            named_type,
            collation,
            named_collation,
            not_null,
            default,
            checks,
        } = domain;
        self.text("CREATE DOMAIN ").qualified(name).text(" AS ");
        self.column_type(*ty, named_type.as_ref()).collation(*collation, named_collation);
        self.text_if(*not_null, " NOT NULL").optional(" DEFAULT ", default, Self::source);
        self.separated(checks, "", |it, check| it.text(" ").domain_check(check))
    }

    pub(super) fn alter_domain(&mut self, alter: &AlterDomain) -> &mut Self {
        self.text("ALTER DOMAIN ").qualified(&alter.name).text(" ");
        match &alter.change {
            DomainChange::AddCheck(check) => self.text("ADD ").domain_check(check),
            DomainChange::DropCheck { name, if_exists } => {
                self.text("DROP CONSTRAINT ").if_exists(*if_exists).label(name)
            }
            DomainChange::ValidateCheck(name) => self.text("VALIDATE CONSTRAINT ").label(name),
            DomainChange::RenameCheck { name, to } => {
                self.text("RENAME CONSTRAINT ").label(name).text(" TO ").label(to)
            }
            DomainChange::SetDefault(default) => self.set_default(default.as_ref()),
            DomainChange::SetNotNull(not_null) => self.set_not_null(*not_null),
        }
    }

    fn domain_check(&mut self, check: &DomainConstraint) -> &mut Self {
        let DomainConstraint { name, expr, not_valid } = check;
        self.constraint_name(name).text("CHECK (").source(expr).text(")");
        self.text_if(*not_valid, " NOT VALID")
    }
}
