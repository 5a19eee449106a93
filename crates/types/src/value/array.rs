//! Array values: a flat list of elements, and their dimensions.

use std::{cell::Cell, iter};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::Error,
    ser::{SerializeSeq, SerializeStruct},
};

use super::Datum;
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
    version::is_spoken_by_all,
};

/// Maximum number of array dimensions, as in PostgreSQL.
pub const DIMENSIONS_MAX: usize = 6;

/// Maximum number of array elements. It derives from PostgreSQL's allocation limit.
pub const ELEMENTS_MAX: usize = 134_217_727;

/// First protocol version with multidimensional arrays. They cannot be created until the whole
/// cluster supports it, because the previous release cannot read them.
pub(crate) const DIMENSIONS_SINCE: u32 = 10;

/// An array whose elements are of type `element` or `Null`, in row-major order. The empty array has
/// no dimensions.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "Sent")]
pub struct ArrayValue {
    pub element: SqlType,
    /// The first subscript of the first dimension; 1 unless the literal said otherwise.
    pub lower_bound: i32,
    pub elements: Vec<Datum>,
    /// The dimensions after the first, outermost first. Empty for most arrays. The length of the
    /// first dimension follows from the number of elements.
    pub inner: Box<[Dimension]>,
}

/// One dimension of an array. Its length is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dimension {
    pub length: u32,
    /// The first subscript.
    pub lower_bound: i32,
}

impl Dimension {
    /// Returns the last subscript.
    pub fn upper_bound(self) -> i32 {
        // Their sum was checked when the array was created.
        self.lower_bound.wrapping_add_unsigned(self.length).wrapping_sub(1)
    }
}

impl ArrayValue {
    /// Creates a one-dimensional array with lower bound 1.
    pub fn flat(element: SqlType, elements: Vec<Datum>) -> ArrayValue {
        ArrayValue { element, lower_bound: 1, elements, inner: Box::default() }
    }

    /// Creates an array with these dimensions, outermost first. They must match the number of
    /// elements (`n_elements`).
    pub fn shaped(
        element: SqlType,
        dimensions: &[Dimension],
        elements: Vec<Datum>,
    ) -> Result<ArrayValue, ValueError> {
        if dimensions.len() > 1 && !elements.is_empty() && !is_spoken_by_all(DIMENSIONS_SINCE) {
            return Err(ValueError::new(
                ValueErrorKind::NotInPrerequisiteState,
                "multidimensional arrays are not available until the whole cluster is upgraded",
            )
            .with_hint(
                "SELECT * FROM cortex.nodes shows which processes have the earlier release.",
            ));
        }
        ArrayValue::known(element, dimensions, elements)
    }

    /// Like `shaped`, for an array that already exists, so the cluster version is not checked.
    pub fn known(
        element: SqlType,
        dimensions: &[Dimension],
        elements: Vec<Datum>,
    ) -> Result<ArrayValue, ValueError> {
        let Some((first, inner)) = dimensions.split_first().filter(|_| !elements.is_empty()) else {
            return Ok(ArrayValue::flat(element, elements));
        };
        if n_elements(dimensions.iter().map(|it| i64::from(it.length)))? != elements.len() {
            let message = "array dimensions do not match the number of elements";
            return Err(ValueError::new(ValueErrorKind::Internal, message));
        }
        let too_large = |it: &&Dimension| it.lower_bound.checked_add_unsigned(it.length).is_none();
        if let Some(dimension) = dimensions.iter().find(too_large) {
            let message = format!("array lower bound is too large: {}", dimension.lower_bound);
            return Err(ValueError::new(ValueErrorKind::LimitExceeded, message));
        }
        Ok(ArrayValue { element, lower_bound: first.lower_bound, elements, inner: inner.into() })
    }

    /// Stacks arrays along a new first dimension. Fails with the message `differ` unless their
    /// dimensions are equal.
    pub fn stacked<'a>(
        element: SqlType,
        arrays: impl IntoIterator<Item = &'a ArrayValue>,
        differ: &str,
    ) -> Result<ArrayValue, ValueError> {
        let (mut dimensions, mut elements) = (Vec::new(), Vec::new());
        for array in arrays {
            if dimensions.is_empty() {
                dimensions.push(Dimension { length: 0, lower_bound: 1 });
                dimensions.extend(array.dimensions());
            }
            if array.elements.is_empty() || !dimensions[1..].iter().copied().eq(array.dimensions())
            {
                return Err(ValueError::new(ValueErrorKind::ArraySubscript, differ));
            }
            dimensions[0].length += 1;
            elements.extend_from_slice(&array.elements);
        }
        ArrayValue::shaped(element, &dimensions, elements)
    }

    /// Evaluates `ARRAY[a, b]` over arrays. NULL counts as an empty array. If all are empty, so is
    /// the result.
    pub fn nested(element: SqlType, items: &[Datum]) -> Result<ArrayValue, ValueError> {
        const DIFFER: &str =
            "multidimensional arrays must have array expressions with matching dimensions";
        let arrays = items.iter().filter_map(|item| match item {
            Datum::Array(array) if !array.elements.is_empty() => Some(&**array),
            _ => None,
        });
        let n_arrays = arrays.clone().count();
        if n_arrays > 0 && n_arrays < items.len() {
            return Err(ValueError::new(ValueErrorKind::ArraySubscript, DIFFER));
        }
        ArrayValue::stacked(element, arrays, DIFFER)
    }

    /// Returns an array with the same dimensions and the same number of new elements.
    pub fn with_elements(&self, element: SqlType, elements: Vec<Datum>) -> ArrayValue {
        debug_assert_eq!(elements.len(), self.elements.len());
        ArrayValue { element, elements, lower_bound: self.lower_bound, inner: self.inner.clone() }
    }

    /// Returns the dimensions, outermost first. An empty array has none.
    pub fn dimensions(&self) -> impl Iterator<Item = Dimension> + '_ {
        let first = (!self.elements.is_empty()).then(|| Dimension {
            length: (self.elements.len() / self.n_inner()) as u32,
            lower_bound: self.lower_bound,
        });
        first.into_iter().chain(self.inner.iter().copied())
    }

    pub fn n_dimensions(&self) -> usize {
        usize::from(!self.elements.is_empty()) + self.inner.len()
    }

    /// Elements for each subscript of the first dimension.
    pub fn n_inner(&self) -> usize {
        self.inner.iter().map(|dimension| dimension.length as usize).product()
    }
}

/// Returns the number of elements of an array with these dimension lengths.
pub fn n_elements(lengths: impl ExactSizeIterator<Item = i64>) -> Result<usize, ValueError> {
    let limit = |message| Err(ValueError::new(ValueErrorKind::LimitExceeded, message));
    if lengths.len() > DIMENSIONS_MAX {
        return limit(too_many_dimensions(lengths.len()));
    }
    let mut total = if lengths.len() == 0 { 0 } else { 1 };
    for length in lengths {
        total = match usize::try_from(length).ok().and_then(|length| length.checked_mul(total)) {
            Some(total) if total <= ELEMENTS_MAX => total,
            _ => return limit(too_many_elements()),
        };
    }
    Ok(total)
}

pub fn too_many_dimensions(n: usize) -> String {
    format!("number of array dimensions ({n}) exceeds the maximum allowed ({DIMENSIONS_MAX})")
}

pub(crate) fn too_many_elements() -> String {
    format!("array size exceeds the maximum allowed ({ELEMENTS_MAX})")
}

/// Serialized form of an array, for the protocol and the catalog. Inner dimensions are encoded as a
/// leading array element with the length and lower bound of each. Earlier releases reject such a
/// nested array.
#[derive(Deserialize)]
#[serde(rename = "ArrayValue")]
struct Sent {
    element: SqlType,
    lower_bound: i32,
    #[serde(deserialize_with = "shallow_elements")]
    elements: Vec<Datum>,
}

impl Serialize for ArrayValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        struct WithInner<'a>(&'a ArrayValue);
        impl Serialize for WithInner<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let ArrayValue { elements, inner, .. } = self.0;
                let numbers = inner.iter().flat_map(|it| [it.length as i32, it.lower_bound]);
                let inner = ArrayValue::flat(SqlType::Int4, numbers.map(Datum::Int4).collect());
                let mut list = serializer.serialize_seq(Some(1 + elements.len()))?;
                for value in iter::once(&Datum::Array(Box::new(inner))).chain(elements) {
                    list.serialize_element(value)?;
                }
                list.end()
            }
        }
        let mut fields = serializer.serialize_struct("ArrayValue", 3)?;
        fields.serialize_field("element", &self.element)?;
        fields.serialize_field("lower_bound", &self.lower_bound)?;
        match self.inner.is_empty() {
            true => fields.serialize_field("elements", &self.elements)?,
            false => fields.serialize_field("elements", &WithInner(self))?,
        }
        fields.end()
    }
}

impl TryFrom<Sent> for ArrayValue {
    type Error = &'static str;

    fn try_from(sent: Sent) -> Result<ArrayValue, &'static str> {
        let Sent { element, lower_bound, mut elements } = sent;
        let inner = match elements.first() {
            Some(Datum::Array(numbers)) => inner_dimensions(&numbers.elements),
            _ => Some(Box::default()),
        };
        let Some(inner) = inner else { return Err("invalid array dimensions") };
        if !inner.is_empty() {
            elements.remove(0);
        }
        if elements.iter().any(|element| matches!(element, Datum::Array(_))) {
            return Err("array elements cannot be arrays");
        }
        let array = ArrayValue { element, lower_bound, elements, inner };
        let n_inner = array.n_inner();
        if !array.inner.is_empty()
            && (array.elements.is_empty() || !array.elements.len().is_multiple_of(n_inner))
        {
            return Err("array dimensions do not match the number of elements");
        }
        Ok(array)
    }
}

fn inner_dimensions(numbers: &[Datum]) -> Option<Box<[Dimension]>> {
    let (pairs, []) = numbers.as_chunks::<2>() else { return None };
    if pairs.is_empty() || pairs.len() >= DIMENSIONS_MAX {
        return None;
    }
    let dimension = |pair: &[Datum; 2]| match pair {
        [Datum::Int4(length @ 1..), Datum::Int4(lower_bound)] => {
            Some(Dimension { length: *length as u32, lower_bound: *lower_bound })
        }
        _ => None,
    };
    let inner: Box<[Dimension]> = pairs.iter().map(dimension).collect::<Option<_>>()?;
    n_elements(inner.iter().map(|it| i64::from(it.length))).ok().map(|_| inner)
}

/// Deserializes the elements of an array or of its dimension array. Deeper nesting is rejected,
/// because untrusted bytes could overflow the stack.
fn shallow_elements<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Datum>, D::Error> {
    thread_local!(static DEPTH: Cell<u8> = const { Cell::new(0) });
    if DEPTH.get() == 2 {
        return Err(D::Error::custom("array elements cannot be arrays"));
    }
    struct Left;
    impl Drop for Left {
        fn drop(&mut self) {
            DEPTH.set(DEPTH.get() - 1);
        }
    }
    DEPTH.set(DEPTH.get() + 1);
    let _left = Left;
    Vec::deserialize(deserializer)
}

#[cfg(test)]
mod tests {
    use arrow::array::{Array, AsArray};

    use super::*;
    use crate::{
        key::{KeyOrder, decode_datum, encode_datum},
        row::{read_value, write_value},
        value::{
            ValueSettings,
            arrow::{array_from_datums, arrays_of_lists, datum_at},
            text,
        },
        version::hear_of_cluster,
    };

    const INTS: SqlType = SqlType::Array(&SqlType::Int4);

    fn array(text: &str) -> Datum {
        text::parse(INTS, text, &ValueSettings::default()).expect(text)
    }

    fn text(value: &Datum) -> String {
        let mut out = String::new();
        text::format(value, INTS, &ValueSettings::default(), &mut out);
        out
    }

    /// One-dimensional arrays keep their exact bytes in rows and keys. Earlier releases cannot
    /// misread the other arrays.
    #[test]
    fn bytes_stay_as_they_are() {
        let flat = array("[2:3]={7,NULL}");
        let nested = array("[1:1][0:1]={{7,NULL}}");
        let stored = |value: &Datum| {
            let mut out = Vec::new();
            write_value(&mut out, value);
            out
        };
        assert_eq!(stored(&flat), [2, 0, 0, 0, 2, 0, 0, 0, 0b10, 7, 0, 0, 0]);
        let dimensions = [1, 0, 0, 0, 2, 0, 0, 0x80, 1, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(stored(&nested), [&dimensions[..], &[0b10, 7, 0, 0, 0]].concat());
        let key = |value: &Datum| {
            let mut out = Vec::new();
            encode_datum(&mut out, value, INTS, KeyOrder::default());
            out
        };
        let elements = [1, 1, 0x80, 0, 0, 7, 2, 0];
        assert_eq!(key(&flat), [&elements[..], &[0x80, 0, 0, 2]].concat());
        let dimensions =
            [0xff, 0xff, 0xff, 0xff, 0x82, 0, 0, 0, 1, 0, 0, 0, 2, 0x80, 0, 0, 1, 0x80, 0, 0, 0];
        assert_eq!(key(&nested), [&elements[..], &dimensions].concat());
        for value in [flat, nested] {
            assert!(read_value(&stored(&value), INTS).expect("a row").is_identical(&value));
            let (back, _) = decode_datum(&key(&value), INTS, KeyOrder::default()).expect("a key");
            assert!(back.is_identical(&value));
        }
    }

    #[test]
    fn a_key_that_begins_at_the_last_subscript_is_still_read() {
        // `[2147483647:2147483647]={7}`, which PostgreSQL refuses, and another column.
        let key = [1, 1, 0x80, 0, 0, 7, 0, 0xff, 0xff, 0xff, 0xff, 1, 0x80, 0, 0, 1];
        for descending in [false, true] {
            let inverted = key.map(|byte| !byte);
            let key = if descending { [&key[..1], &inverted[1..]].concat() } else { key.to_vec() };
            let order = KeyOrder { descending, nulls_first: false };
            let (value, taken) = decode_datum(&key, INTS, order).expect("a key");
            assert_eq!((text(&value).as_str(), taken), ("[2147483647:2147483647]={7}", 11));
        }
    }

    #[test]
    fn lists_say_dimensions() {
        let texts =
            ["{1,2}", "{{1,2},{3,NULL}}", "{}", "[0:1]={1,2}", "[1:1][5:5][-1:0]={{{1,2}}}"];
        let column = array_from_datums(INTS, &texts.map(array)).expect("a column");
        // One dimension from 1 on is its elements and nothing else.
        assert_eq!(column.as_list::<i32>().value_length(0), 2);
        for (row, expected) in texts.iter().enumerate() {
            assert_eq!(text(&datum_at(&column, row, INTS).expect("an array")), *expected);
        }
    }

    /// The cluster version is global to a process, so this test uses a separate process to simulate
    /// an older cluster.
    #[test]
    fn a_cluster_has_one_dimension_until_it_is_upgraded() {
        const NAME: &str = "value::array::tests::a_cluster_has_one_dimension_until_it_is_upgraded";
        const IN_CHILD: &str = "CORTEX_TEST_UPGRADE";
        if std::env::var_os(IN_CHILD).is_none() {
            let mut child = std::process::Command::new(std::env::current_exe().expect("a file"));
            let output = child.args(["--exact", NAME]).env(IN_CHILD, "1").output().expect("a test");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
            assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"));
            return;
        }
        let length = |text: &str| {
            let column = array_from_datums(INTS, &[array(text)]).expect("a column");
            column.as_list::<i32>().value_length(0)
        };
        let stored = {
            let mut out = Vec::new();
            write_value(&mut out, &array("{{1,2}}"));
            out
        };
        assert!(length("[0:1]={1,2}") > 2);
        hear_of_cluster(0);
        let refused = text::parse(INTS, "{{1,2}}", &ValueSettings::default());
        let refused = refused.expect_err("others do not know it");
        assert_eq!(refused.kind, ValueErrorKind::NotInPrerequisiteState);
        assert_eq!(length("[0:1]={1,2}"), 2);
        // A process that has seen a newer cluster version may have created the array.
        assert_eq!(text(&read_value(&stored, INTS).expect("an array")), "{{1,2}}");
        hear_of_cluster(DIMENSIONS_SINCE);
        assert!(length("{{1,2}}") > 2);
        assert!(length("[0:1]={1,2}") > 2);
    }

    /// Uses NULL elements that look like a dimension header.
    #[test]
    fn an_array_is_not_taken_for_dimensions() {
        let is_null = |at: u32| 0x5a3c_96e5u32 >> at & 1 == 1;
        let elements = (0..32).map(|at| if is_null(at) { Datum::Null } else { Datum::Int4(1) });
        // What would be one dimension of one element.
        let rest = [1, 0, 0, 1, 0, 0, 0, 0, 1, 0];
        let rest = rest.map(|bit| if bit == 1 { Datum::Null } else { Datum::Int4(1) });
        let elements: Vec<Datum> = elements.chain(rest).chain([Datum::Int4(7)]).collect();
        let value = Datum::Array(Box::new(ArrayValue::flat(SqlType::Int4, elements.clone())));
        let column = array_from_datums(INTS, std::slice::from_ref(&value)).expect("a column");
        assert!(datum_at(&column, 0, INTS).expect("an array").is_identical(&value));

        // A DataFusion function returns only the elements.
        let plain = array_from_datums(SqlType::Int4, &elements).expect("a column");
        let field = match column.data_type() {
            arrow::datatypes::DataType::List(field) => field.clone(),
            other => panic!("{other}"),
        };
        let offsets = arrow::buffer::OffsetBuffer::from_lengths([elements.len()]);
        let lists = arrow::array::ListArray::new(field, offsets, plain, None);
        let arrays = arrays_of_lists(lists).expect("a column");
        assert!(datum_at(&arrays, 0, INTS).expect("an array").is_identical(&value));
    }
}
