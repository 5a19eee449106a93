//! The ranges of strings that can match a prefix or a LIKE pattern.

/// Returns the text before the first wildcard, and whether that is the whole pattern.
pub fn like_prefix(pattern: &str) -> (String, bool) {
    let (mut prefix, mut chars) = (String::with_capacity(pattern.len()), pattern.chars());
    while let Some(char) = chars.next() {
        match char {
            '%' | '_' => return (prefix, false),
            '\\' => match chars.next() {
                Some(escaped) => prefix.push(escaped),
                // Matching fails with an error for the strings that begin with the prefix.
                None => return (prefix, false),
            },
            plain => prefix.push(plain),
        }
    }
    (prefix, true)
}

/// Returns the least string above all strings with this prefix, if there is one.
pub fn above_prefix(prefix: &str) -> Option<String> {
    let mut chars: Vec<char> = prefix.chars().collect();
    while let Some(last) = chars.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            chars.push(next);
            return Some(chars.into_iter().collect());
        }
    }
    None
}
