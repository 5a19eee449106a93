//! Suggests the word that a misspelling probably meant.

/// Longer words are not compared.
const WORD_BYTES_MAX: usize = 24;

/// Words from SQL and other stores, with their CortexQL equivalents.
const SYNONYMS: &[(&str, &str)] = &[
    ("ORDER", "SORT"),
    ("SELECT", "PROJECT"),
    ("RETURN", "PROJECT"),
    ("HAVING", "WHERE"),
    ("FILTER", "WHERE"),
    ("WHERE", "FILTER"),
    ("TAKE", "LIMIT"),
    ("TOP", "LIMIT"),
    ("SKIP", "OFFSET"),
    ("DEL", "DELETE"),
    ("REMOVE", "DELETE"),
    ("SET", "PUT"),
    ("INSERT", "PUT"),
    ("INCRBY", "INCR"),
    ("KEYS", "SCAN"),
    ("FIND", "SCAN"),
    ("TABLE", "KEYSPACE"),
    ("TABLES", "KEYSPACES"),
    ("COLLECTION", "KEYSPACE"),
    ("EX", "TTL"),
    ("EXPIRES", "TTL"),
    ("NX", "IF"),
    ("K", "TOPK"),
    ("LIMIT", "TOPK"),
    ("DIMENSION", "DIM"),
    ("DIMENSIONS", "DIM"),
    ("EUCLIDEAN", "L2"),
    ("IP", "DOT"),
    ("INNER", "DOT"),
    ("ILIKE", "LIKE"),
    ("SHARDED", "SHARD"),
    ("METADATA", "META"),
    ("AVERAGE", "AVG"),
    ("MEAN", "AVG"),
];

/// The candidate that `word` was probably meant to be.
pub(crate) fn suggest<'a>(
    word: &str,
    candidates: impl Iterator<Item = &'a str> + Clone,
) -> Option<&'a str> {
    let word = word.to_ascii_uppercase();
    let allowed = (word.len() / 3).clamp(1, 2);
    let near = candidates
        .clone()
        .map(|candidate| (distance(&word, candidate), candidate))
        .filter(|(distance, candidate)| *distance <= allowed && *distance < candidate.len())
        .min_by_key(|(distance, _)| *distance);
    let synonym = || {
        let (_, meant) = SYNONYMS.iter().find(|(synonym, meant)| {
            *synonym == word && candidates.clone().any(|candidate| candidate == *meant)
        })?;
        candidates.clone().find(|candidate| candidate == meant)
    };
    synonym().or(near.map(|(_, candidate)| candidate))
}

/// Insertions, deletions, replacements and swaps of neighbours that make one word of the other.
pub(crate) fn distance(left: &str, right: &str) -> usize {
    match left.len().max(right.len()) {
        0..=WORD_BYTES_MAX => strsim::osa_distance(left, right),
        _ => usize::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances() {
        assert_eq!(distance("WHERE", "WHERE"), 0);
        assert_eq!(distance("WHRE", "WHERE"), 1);
        assert_eq!(distance("WHEER", "WHERE"), 1);
        assert_eq!(distance("", "WHERE"), 5);
        assert_eq!(distance("PREFX", "PROJECT"), 4);
    }

    #[test]
    fn suggestions() {
        let stages = ["WHERE", "PROJECT", "SORT", "LIMIT"];
        assert_eq!(suggest("whre", stages.into_iter()), Some("WHERE"));
        assert_eq!(suggest("order", stages.into_iter()), Some("SORT"));
        assert_eq!(suggest("limits", stages.into_iter()), Some("LIMIT"));
        assert_eq!(suggest("banana", stages.into_iter()), None);
        assert_eq!(suggest("b", ["BY"].into_iter()), Some("BY"));
        assert_eq!(suggest("x", ["AS"].into_iter()), None);
    }
}
