//! Assembles the values of a Parquet row. Lists, maps and structs become JSON.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use parquet::{
    basic::{ConvertedType, LogicalType, Repetition},
    schema::types::{Type, TypePtr},
};
use serde_json::Value;

use super::{leaf::Leaf, scalar::Scalar};
use crate::{
    file::read::{Cell, Foreign, Kind, RECORD_BYTES_MAX, json},
    sql::shown,
};

/// Assembly is recursive. A list or a map takes two levels.
const DEPTH_MAX: usize = 128;

/// A field of the schema.
pub struct Node {
    pub name: String,
    pub foreign: Option<Foreign>,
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
    is_map: bool,
}

impl Node {
    pub fn columns(fields: &[TypePtr], arrow_types: &[Option<Scalar>]) -> Result<Vec<Node>> {
        let mut n_leaves = 0;
        let column = |field: &TypePtr| {
            Node::new(field, Parent::default(), arrow_types, &mut n_leaves)
                .with_context(|| format!("could not read column {}", shown(field.name())))
        };
        fields.iter().map(column).collect()
    }

    fn new(
        field: &Type,
        parent: Parent,
        arrow_types: &[Option<Scalar>],
        n_leaves: &mut usize,
    ) -> Result<Node> {
        ensure!(parent.depth < DEPTH_MAX, "it has more than {DEPTH_MAX} levels of nesting");
        let info = field.get_basic_info();
        let repetition =
            if info.has_repetition() { info.repetition() } else { Repetition::REQUIRED };
        let own = Parent {
            defined_at: parent.defined_at + i16::from(repetition != Repetition::REQUIRED),
            repeated_at: parent.repeated_at + i16::from(repetition == Repetition::REPEATED),
            depth: parent.depth + 1,
            is_list: info.converted_type() == ConvertedType::LIST,
            // Older writers put the annotation of the entries on the map.
            is_map: info.converted_type() == ConvertedType::MAP
                || (info.converted_type() == ConvertedType::MAP_KEY_VALUE && !parent.is_map),
        };
        let mut foreign = match info.logical_type_ref() {
            Some(LogicalType::Variant(_)) => Some(Foreign::Unreadable("VARIANT")),
            Some(LogicalType::Geometry(_)) => Some(Foreign::Raw("GEOMETRY (WKB)")),
            Some(LogicalType::Geography(_)) => Some(Foreign::Raw("GEOGRAPHY (WKB)")),
            Some(LogicalType::_Unknown { .. }) => Some(Foreign::Raw("an unknown Parquet type")),
            _ => None,
        };
        let first_leaf = *n_leaves;
        let shape = if field.is_primitive() {
            *n_leaves += 1;
            let scalar = match (Scalar::of(field)?, arrow_types.get(first_leaf)) {
                (Scalar::Plain("integer" | "bigint"), Some(Some(meaning))) => *meaning,
                (scalar, _) => scalar,
            };
            if matches!(scalar, Scalar::OtherPeriod) {
                foreign = Some(Foreign::Unreadable("pandas periods of an unusual frequency"));
            }
            Shape::Scalar(scalar)
        } else {
            let children =
                field.get_fields().iter().map(|it| Node::new(it, own, arrow_types, n_leaves));
            let mut children = children.collect::<Result<Vec<_>>>()?;
            ensure!(!children.is_empty(), "it has a group without fields");
            let all = children.iter().filter_map(|it| it.foreign).chain(foreign);
            foreign = all.max_by_key(|it| matches!(it, Foreign::Unreadable(_)));
            // In the lists of older writers, such a group is the element itself.
            let is_element = field.name() == "array"
                || field.name().ends_with("_tuple")
                || children[0].repetition == Repetition::REPEATED;
            match children.len() {
                1 if own.is_map => Shape::Map(Box::new(children.remove(0))),
                1 if own.is_list || (parent.is_list && !is_element) => {
                    Shape::Wrapper(Box::new(children.remove(0)))
                }
                _ => Shape::Struct(children),
            }
        };
        let Parent { defined_at, repeated_at, .. } = own;
        let (name, leaves) = (field.name().to_owned(), first_leaf..*n_leaves);
        Ok(Node { name, foreign, repetition, defined_at, repeated_at, leaves, shape })
    }

    fn scalar(&self) -> Option<Scalar> {
        match self.shape {
            Shape::Scalar(scalar) if self.repetition != Repetition::REPEATED => Some(scalar),
            _ => None,
        }
    }

    /// Returns the SQL type of a primitive column, or of a list of primitive values. The values
    /// decide the type of other columns.
    pub fn sql_type(&self) -> Option<String> {
        match (&self.shape, self.repeated_at) {
            (Shape::Wrapper(child), _) => child.sql_type(),
            (Shape::Scalar(scalar), 0) => Some(scalar.sql_type()),
            // An element that is a JSON array would become a second dimension.
            (Shape::Scalar(Scalar::Json), _) => Some("jsonb".into()),
            (Shape::Scalar(scalar), 1) => Some(scalar.sql_type() + "[]"),
            _ => None,
        }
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
