//! The tree that the printer reads. It has the constructs of PostgreSQL's own expression trees.
//!
//! `expr` builds it from a bound expression, and `query_expr` from resolved syntax. Objects are
//! identified, not named, and implicit casts are nodes.

use cortex_shard_api::{Oid, SqlType, TypeMod};

use super::layout::Text;
use crate::catalog::{Catalog, UserType, routines::Routine};

pub(super) enum Node<'c> {
    /// A column, in quotes where it needs them.
    Column(String),
    /// Text that needs no parentheses as an operand, such as a parameter.
    Atom(Text),
    /// The output form of a value, or NULL.
    Constant(Option<String>, TypeMod),
    Cast {
        arg: Box<Self>,
        from: SqlType,
        to: TypeMod,
    },
    DomainCast {
        arg: Box<Self>,
        domain: &'c UserType,
        is_array: bool,
    },
    Prefix(Operator, Box<Self>),
    Binary(Operator, Box<[Self; 2]>),
    /// `value operator ANY (array)`, or with ALL.
    Quantified {
        operator: Operator,
        is_all: bool,
        args: Box<[Self; 2]>,
    },
    /// `value operator ANY (query)`, or with ALL.
    Sublink {
        operator: Operator,
        is_all: bool,
        value: Box<Self>,
        query: Text,
    },
    Exists(Text),
    Subquery(Text),
    And(Vec<Self>),
    Or(Vec<Self>),
    Not(Box<Self>),
    /// `IS NULL`, `IS NOT TRUE` and the other tests.
    Test(Box<Self>, &'static str),
    Distinct(Box<[Self; 2]>),
    Collate(Box<Self>, String),
    Case {
        operand: Option<Box<Self>>,
        branches: Vec<[Self; 2]>,
        otherwise: Box<Self>,
    },
    Array(Vec<Self>),
    EmptyArray(TypeMod),
    /// A row constructor, with its type if that has a name.
    Row(Vec<Self>, Option<TypeMod>),
    /// For each dimension an index, or the two optional limits of a slice.
    Subscripts(Box<Self>, Vec<Vec<Option<Self>>>),
    Field(Box<Self>, String),
    /// The arguments are in the order of the function's parameters.
    Call(Callee<'c>, Vec<Self>),
    /// A call with the printed clauses inside and after its parentheses.
    Aggregate {
        callee: Callee<'c>,
        is_distinct: bool,
        args: Vec<Self>,
        inside: Text,
        after: Text,
    },
    NamedArgument(String, Box<Self>),
    VariadicArgument(Box<Self>),
}

pub(super) struct Operator {
    pub name: String,
    pub is_of_extension: bool,
}

/// The function of a call. The types are those of its parameters.
pub(super) enum Callee<'c> {
    BuiltIn(String, Vec<SqlType>),
    Routine(&'c Routine, Vec<SqlType>),
    /// COALESCE, NULLIF and the other keywords that take a list.
    Keyword(String),
    Syntax(Syntax),
}

/// A built-in function that was written with keywords between its arguments.
pub(super) enum Syntax {
    AtTimeZone,
    Extract(String),
    IsNormalized(Option<String>),
    Overlaps,
    Overlay,
    Position,
    Similar,
    Substring,
    Trim(&'static str),
}

impl<'c> Node<'c> {
    pub fn atom(text: impl Into<Text>) -> Self {
        Node::Atom(text.into())
    }

    pub fn keyword(name: &str, args: Vec<Self>) -> Self {
        Node::Call(Callee::Keyword(name.to_owned()), args)
    }

    pub fn cast(self, from: SqlType, to: TypeMod) -> Self {
        Node::Cast { arg: Box::new(self), from, to }
    }

    /// Casts to a domain or an array of one, unless the node is such a cast or the domain is gone.
    pub fn cast_to_domain(self, catalog: &'c Catalog, oid: Oid) -> Self {
        match (self, catalog.type_by_oid(oid)) {
            (node @ Node::DomainCast { domain, .. }, Some(wanted)) if domain.oid == wanted.oid => {
                node
            }
            (node, Some(domain)) => {
                Node::DomainCast { arg: node.into(), domain, is_array: domain.oid != oid }
            }
            (node, None) => node,
        }
    }

    pub fn negated_if(self, is_negated: bool) -> Self {
        if is_negated { Node::Not(Box::new(self)) } else { self }
    }
}
