//! Sets of characters, and the named classes of the ctype `C.UTF-8`.

use std::sync::LazyLock;

use crate::kernels::strings::letters::{lower_char, upper_char};

const CODE_MAX: u32 = char::MAX as u32;

/// Sorted, disjoint, inclusive ranges of code points.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CharSet(Vec<(u32, u32)>);

impl CharSet {
    /// Builds a set from ranges in any order. Codes beyond Unicode match nothing and are dropped.
    pub fn new(mut ranges: Vec<(u32, u32)>) -> CharSet {
        ranges.sort_unstable();
        let mut merged: Vec<(u32, u32)> = Vec::with_capacity(ranges.len());
        for (first, last) in ranges.into_iter().filter(|(first, _)| *first <= CODE_MAX) {
            let last = last.min(CODE_MAX);
            match merged.last_mut() {
                Some((_, end)) if first <= *end + 1 => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        CharSet(merged)
    }

    pub fn ranges(&self) -> &[(u32, u32)] {
        &self.0
    }

    pub fn contains(&self, c: char) -> bool {
        let code = u32::from(c);
        let after = self.0.partition_point(|(first, _)| *first <= code);
        after > 0 && code <= self.0[after - 1].1
    }

    pub fn complement(&self) -> CharSet {
        let mut gaps = Vec::with_capacity(self.0.len() + 1);
        let mut next = 0;
        for &(first, last) in &self.0 {
            if next < first {
                gaps.push((next, first - 1));
            }
            next = last + 1;
        }
        if next <= CODE_MAX {
            gaps.push((next, CODE_MAX));
        }
        CharSet(gaps)
    }

    /// Returns the ASCII characters of the set.
    pub fn only_ascii(&self) -> CharSet {
        self.without(&CharSet(vec![(0x80, CODE_MAX)]))
    }

    fn union(&self, other: &CharSet) -> CharSet {
        CharSet::new([self.ranges(), other.ranges()].concat())
    }

    fn without(&self, other: &CharSet) -> CharSet {
        self.complement().union(other).complement()
    }
}

/// Reads a class from `classes.tsv`. The table is fixed because indexes store results that
/// depend on it, while the standard library's tables change with each Unicode version.
fn listed(name: &str) -> CharSet {
    let lines = include_str!("classes.tsv").lines().filter_map(|line| line.strip_prefix(name));
    let range = |text: &str| {
        let (first, last) = text.split_once('-')?;
        Some((u32::from_str_radix(first, 16).ok()?, u32::from_str_radix(last, 16).ok()?))
    };
    CharSet::new(lines.flat_map(str::split_whitespace).filter_map(range).collect())
}

fn ascii(ranges: &[(u8, u8)]) -> CharSet {
    CharSet::new(ranges.iter().map(|&(first, last)| (first.into(), last.into())).collect())
}

static CLASSES: LazyLock<Vec<(&str, CharSet)>> = LazyLock::new(|| {
    let (alpha, print, space) = (listed("alpha"), listed("print"), listed("space"));
    let digit = ascii(&[(b'0', b'9')]);
    let (alnum, graph) = (alpha.union(&digit), print.without(&space));
    vec![
        ("word", alnum.union(&ascii(&[(b'_', b'_')]))),
        ("punct", graph.without(&alnum)),
        ("alnum", alnum),
        ("alpha", alpha),
        ("ascii", ascii(&[(0, 0x7f)])),
        ("blank", ascii(&[(b'\t', b'\t'), (b' ', b' ')])),
        ("cntrl", ascii(&[(0, 0x1f), (0x7f, 0x9f)])),
        ("digit", digit),
        ("graph", graph),
        ("lower", listed("lower")),
        ("print", print),
        ("space", space),
        ("upper", listed("upper")),
        ("xdigit", ascii(&[(b'0', b'9'), (b'A', b'F'), (b'a', b'f')])),
    ]
});

/// Returns the class `[[:name:]]`.
pub(super) fn class(name: &str) -> Option<&'static CharSet> {
    CLASSES.iter().find(|(known, _)| *known == name).map(|(_, set)| set)
}

/// True for the characters of `\w`.
pub(super) fn is_word(c: char) -> bool {
    match c.is_ascii() {
        true => c.is_ascii_alphanumeric() || c == '_',
        false => class("word").is_some_and(|word| word.contains(c)),
    }
}

/// Appends the other cases of the characters in a range.
pub(super) fn add_cases(first: u32, last: u32, ranges: &mut Vec<(u32, u32)>) {
    static CASED: LazyLock<CharSet> = LazyLock::new(|| listed("lower").union(&listed("upper")));
    let overlaps = CASED.ranges().iter().map(|&(from, to)| from.max(first)..=to.min(last));
    for c in overlaps.flatten().filter_map(char::from_u32) {
        let cases = [lower_char(c), upper_char(c)].map(u32::from).into_iter();
        ranges.extend(cases.filter(|code| !(first..=last).contains(code)).map(|code| (code, code)));
    }
}

/// POSIX names of the ASCII characters, in code order. `/` separates synonyms, and `-` stands for
/// a letter, which has no name.
const CHARACTER_NAMES: &str = "NUL SOH STX ETX EOT ENQ ACK BEL/alert BS/backspace HT/tab \
    LF/newline VT/vertical-tab FF/form-feed CR/carriage-return SO SI DLE DC1 DC2 DC3 DC4 NAK SYN \
    ETB CAN EM SUB ESC IS4/FS IS3/GS IS2/RS IS1/US space exclamation-mark quotation-mark \
    number-sign dollar-sign percent-sign ampersand apostrophe left-parenthesis right-parenthesis \
    asterisk plus-sign comma hyphen/hyphen-minus period/full-stop slash/solidus zero one two \
    three four five six seven eight nine colon semicolon less-than-sign equals-sign \
    greater-than-sign question-mark commercial-at \
    - - - - - - - - - - - - - - - - - - - - - - - - - - \
    left-square-bracket backslash/reverse-solidus right-square-bracket \
    circumflex/circumflex-accent underscore/low-line grave-accent \
    - - - - - - - - - - - - - - - - - - - - - - - - - - \
    left-brace/left-curly-bracket vertical-line right-brace/right-curly-bracket tilde DEL";

/// Returns the code of the collating element `[.name.]`.
pub(super) fn collating_element(name: &str) -> Option<u32> {
    let mut chars = name.chars();
    if let (Some(only), None) = (chars.next(), chars.next()) {
        return Some(only.into());
    }
    let mut names = CHARACTER_NAMES.split(' ');
    names.position(|synonyms| synonyms.split('/').any(|it| it == name)).map(|code| code as u32)
}
