//! Assembles the values of a Parquet row. Lists, maps and structs become JSON.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use parquet::{
    basic::{ConvertedType, Repetition},
    schema::types::{Type, TypePtr},
};
use serde_json::Value;

use super::{leaf::Leaf, scalar::Scalar};
use crate::{
    file::read::{Cell, Kind, RECORD_BYTES_MAX, json},
    sql::shown,
};

/// Assembly is recursive. A list or a map takes two levels.
const DEPTH_MAX: usize = 128;

/// A field of the schema.
pub struct Node {
    pub name: String,
    repetition: Repetition,
    /// The definition level from which the field is present.
    defined_at: i16,
    /// The repetition level that adds an element to the field.
    repeated_at: i16,
    leaves: Range<usize>,
    shape: Shape,
}

enum Shape {
    Scalar(Scalar),
    Struct(Vec<Node>),
    /// A group that only wraps its child: a list, or the repeated group in a list.
    Wrapper(Box<Node>),
    /// A map with its repeated group of key and value.
    Map(Box<Node>),
}

/// The position of a field in the schema.
#[derive(Clone, Copy, Default)]
struct Parent {
    defined_at: i16,
    repeated_at: i16,
    depth: usize,
    is_list: bool,
}

impl Node {
    pub fn columns(fields: &[TypePtr]) -> Result<Vec<Node>> {
        let mut n_leaves = 0;
        let column = |field: &TypePtr| {
            Node::new(field, Parent::default(), &mut n_leaves)
                .with_context(|| format!("could not read column {}", shown(field.name())))
        };
        fields.iter().map(column).collect()
    }

    fn new(field: &Type, parent: Parent, n_leaves: &mut usize) -> Result<Node> {
        ensure!(parent.depth < DEPTH_MAX, "it has more than {DEPTH_MAX} levels of nesting");
        let info = field.get_basic_info();
        let repetition =
            if info.has_repetition() { info.repetition() } else { Repetition::REQUIRED };
        let own = Parent {
            defined_at: parent.defined_at + i16::from(repetition != Repetition::REQUIRED),
            repeated_at: parent.repeated_at + i16::from(repetition == Repetition::REPEATED),
            depth: parent.depth + 1,
            is_list: info.converted_type() == ConvertedType::LIST,
        };
        let first_leaf = *n_leaves;
        let shape = if field.is_primitive() {
            *n_leaves += 1;
            Shape::Scalar(Scalar::of(field)?)
        } else {
            let children = field.get_fields().iter().map(|it| Node::new(it, own, n_leaves));
            let mut children = children.collect::<Result<Vec<_>>>()?;
            ensure!(!children.is_empty(), "it has a group without fields");
            // In the lists of older writers, a group with such a name is the element itself.
            let is_element = field.name() == "array" || field.name().ends_with("_tuple");
            let is_map = info.converted_type() == ConvertedType::MAP;
            match children.len() {
                1 if is_map => Shape::Map(Box::new(children.remove(0))),
                1 if own.is_list || (parent.is_list && !is_element) => {
                    Shape::Wrapper(Box::new(children.remove(0)))
                }
                _ => Shape::Struct(children),
            }
        };
        let Parent { defined_at, repeated_at, .. } = own;
        let (name, leaves) = (field.name().to_owned(), first_leaf..*n_leaves);
        Ok(Node { name, repetition, defined_at, repeated_at, leaves, shape })
    }

    fn scalar(&self) -> Option<Scalar> {
        match self.shape {
            Shape::Scalar(scalar) if self.repetition != Repetition::REPEATED => Some(scalar),
            _ => None,
        }
    }

    /// Returns the SQL type of a primitive column. The values decide the type of a nested one.
    pub fn sql_type(&self) -> Option<String> {
        self.scalar().map(Scalar::sql_type)
    }
}

/// The state of one row.
pub struct Assembly<'a> {
    leaves: &'a mut [Leaf],
    n_bytes: usize,
    /// The reason why the row cannot be loaded. Its other values are still consumed.
    pub problem: Option<String>,
}

impl<'a> Assembly<'a> {
    pub fn new(leaves: &'a mut [Leaf]) -> Assembly<'a> {
        Assembly { leaves, n_bytes: 0, problem: None }
    }

    pub fn cell(&mut self, column: &Node) -> Result<Cell> {
        match column.scalar() {
            Some(scalar) => self.scalar(column, scalar),
            None => Ok(json::cell(self.field(column)?)),
        }
    }

    fn count(&mut self, n_bytes: usize) -> Result<()> {
        // The separator counts too, so that a list of NULLs has a limit.
        self.n_bytes += n_bytes + 1;
        ensure!(
            self.n_bytes <= RECORD_BYTES_MAX,
            "it is larger than {} MB",
            RECORD_BYTES_MAX >> 20
        );
        Ok(())
    }

    fn scalar(&mut self, node: &Node, scalar: Scalar) -> Result<Cell> {
        let Some(value) = self.leaves[node.leaves.start].take()? else { return Ok(Cell::NULL) };
        let cell = scalar.cell(value).unwrap_or_else(|error| {
            self.problem.get_or_insert(format!("field {}: {error}", shown(&node.name)));
            Cell::NULL
        });
        self.count(cell.text.len())?;
        Ok(cell)
    }

    fn field(&mut self, node: &Node) -> Result<Value> {
        let is_repeated = node.repetition == Repetition::REPEATED;
        if self.leaves[node.leaves.start].definition()? < node.defined_at {
            for leaf in &mut self.leaves[node.leaves.clone()] {
                leaf.take()?;
            }
            self.count("null".len())?;
            return Ok(if is_repeated { Value::Array(Vec::new()) } else { Value::Null });
        }
        if !is_repeated {
            return self.present(node);
        }
        let mut elements = vec![self.present(node)?];
        while self.leaves[node.leaves.start].repetition() == node.repeated_at {
            elements.push(self.present(node)?);
        }
        Ok(Value::Array(elements))
    }

    fn present(&mut self, node: &Node) -> Result<Value> {
        Ok(match &node.shape {
            Shape::Scalar(scalar) => {
                let Cell { kind, text } = self.scalar(node, *scalar)?;
                match kind {
                    Kind::Null => Value::Null,
                    Kind::String | Kind::Field => Value::String(text),
                    // JSON has no NaN and no infinity.
                    _ => serde_json::from_str(&text).unwrap_or(Value::String(text)),
                }
            }
            Shape::Struct(children) => {
                let members = children.iter().map(|it| Ok((it.name.clone(), self.field(it)?)));
                Value::Object(members.collect::<Result<_>>()?)
            }
            Shape::Wrapper(child) => self.field(child)?,
            Shape::Map(entries) => object(self.field(entries)?),
        })
    }
}

/// Converts the entries of a map to an object. They stay a list if a key is repeated.
fn object(entries: Value) -> Value {
    let member = |entry: &Value| {
        let mut parts = entry.as_object()?.values().cloned();
        Some((json::cell(parts.next()?).text, parts.next().unwrap_or_default()))
    };
    let list = entries.as_array().map(Vec::as_slice).unwrap_or_default();
    let members: serde_json::Map<_, _> = list.iter().filter_map(member).collect();
    if members.len() == list.len() { Value::Object(members) } else { entries }
}
