//! Lists of numbers that can be stored as vectors.

/// The most dimensions of the type `vector`.
const DIMENSIONS_MAX: usize = 16_000;

#[derive(Debug, PartialEq)]
pub struct List {
    pub dimensions: usize,
    /// False for a list of integers, which is more likely a list of IDs than a vector.
    pub has_floats: bool,
}

fn elements(text: &str) -> Option<impl Iterator<Item = &str>> {
    Some(text.trim().strip_prefix('[')?.strip_suffix(']')?.split(',').map(str::trim))
}

/// Parses a list such as `[0.5, 1]`.
pub fn parse(text: &str) -> Option<List> {
    let mut list = List { dimensions: 0, has_floats: false };
    for element in elements(text)? {
        element.parse::<f32>().ok().filter(|it| it.is_finite())?;
        list.dimensions += 1;
        list.has_floats = list.has_floats || element.contains(['.', 'e', 'E']);
    }
    (list.dimensions <= DIMENSIONS_MAX).then_some(list)
}

/// True if an element has more digits than the 32-bit floats of a vector store.
pub fn is_rounded(text: &str) -> bool {
    elements(text).is_some_and(|mut all| all.any(super::number::exceeds_real))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finite_numbers_form_a_list() {
        assert_eq!(parse("[1, 0.5]"), Some(List { dimensions: 2, has_floats: true }));
        assert_eq!(["[]", "[1,null]", "[1e99]", "[NaN]"].map(parse), [None, None, None, None]);
        assert!(is_rounded("[0.1234567890123]") && !is_rounded("[0.1, 0.10000000149011612]"));
    }
}
