//! The trigrams of the extension `pg_trgm`: all runs of three characters in the words of a text.
//! Each word is converted to lower case, with two spaces before it and one after it.

use std::collections::HashMap;

use crate::{is_letter, lower};

/// Three consecutive characters.
pub type Trigram = [char; 3];

fn is_word(c: char) -> bool {
    c.is_ascii_digit() || is_letter(c)
}

fn add_word(trigrams: &mut Vec<Trigram>, word: &str, (has_start, has_end): (bool, bool)) {
    cortex_limits::poll();
    let padded = format!(
        "{}{}{}",
        if has_start { "  " } else { "" },
        lower(word),
        if has_end { " " } else { "" }
    );
    trigrams.extend(padded.chars().collect::<Vec<_>>().windows(3).map(|it| [it[0], it[1], it[2]]));
}

fn distinct(mut trigrams: Vec<Trigram>) -> Vec<Trigram> {
    trigrams.sort_unstable();
    trigrams.dedup();
    trigrams
}

/// Returns the trigrams in the order of the text, and the index at which each word ends.
fn in_order(text: &str) -> (Vec<Trigram>, Vec<usize>) {
    let (mut trigrams, mut ends) = (Vec::new(), Vec::new());
    for word in text.split(|c| !is_word(c)).filter(|it| !it.is_empty()) {
        add_word(&mut trigrams, word, (true, true));
        ends.push(trigrams.len() - 1);
    }
    (trigrams, ends)
}

/// Returns the sorted, distinct trigrams of a text.
pub fn of_text(text: &str) -> Vec<Trigram> {
    distinct(in_order(text).0)
}

/// Returns trigrams that every text has that matches a pattern of LIKE or ILIKE.
pub fn of_pattern(pattern: &str) -> Vec<Trigram> {
    let (mut trigrams, mut word, mut has_start) = (Vec::new(), String::new(), true);
    let mut chars = pattern.chars();
    loop {
        let next = chars.next();
        let is_wildcard = matches!(next, Some('%' | '_'));
        match if next == Some('\\') { chars.next() } else { next } {
            Some(c) if is_word(c) => word.push(c),
            end => {
                if !word.is_empty() {
                    add_word(&mut trigrams, &std::mem::take(&mut word), (has_start, !is_wildcard));
                }
                if end.is_none() {
                    return distinct(trigrams);
                }
                has_start = !is_wildcard;
            }
        }
    }
}

fn ratio(n_shared: usize, n_left: usize, n_right: usize) -> f32 {
    if n_shared == 0 { 0.0 } else { n_shared as f32 / (n_left + n_right - n_shared) as f32 }
}

/// Returns the share of the trigrams of two texts that both have.
pub fn similarity(left: &str, right: &str) -> f32 {
    let (left, right) = (of_text(left), of_text(right));
    ratio(left.iter().filter(|it| right.binary_search(it).is_ok()).count(), left.len(), right.len())
}

/// The distinct trigrams of a run of a text.
#[derive(Clone, Copy, Default)]
struct Run {
    start: usize,
    n_distinct: usize,
    n_shared: usize,
}

/// Returns the greatest similarity between `wanted` and a run of the trigrams of `text`. With
/// `is_strict`, the run consists of whole words. The search is greedy, as in PostgreSQL.
pub fn word_similarity(wanted: &str, text: &str, is_strict: bool) -> f32 {
    let (wanted, (trigrams, ends)) = (of_text(wanted), in_order(text));
    let is_shared = |at: usize| wanted.binary_search(&trigrams[at]).is_ok();
    let is_end = |at: usize| ends.binary_search(&at).is_ok();
    let score = |run: Run| ratio(run.n_shared, wanted.len(), run.n_distinct);
    let first = if is_strict { 0 } else { (0..trigrams.len()).position(is_shared).unwrap_or(0) };
    let (mut run, mut last_seen, mut best) =
        (Run { start: first, ..Run::default() }, HashMap::new(), 0_f32);
    for end in first..trigrams.len() {
        if last_seen.insert(trigrams[end], end).is_none_or(|at| at < run.start) {
            run.n_distinct += 1;
            run.n_shared += usize::from(is_shared(end));
        }
        if !if is_strict { is_end(end) } else { is_shared(end) } {
            continue;
        }
        cortex_limits::poll();
        let mut shorter = run;
        while shorter.start <= end {
            let at = shorter.start;
            if (!is_strict || at == 0 || is_end(at - 1)) && score(shorter) > score(run) {
                run = shorter;
            }
            if last_seen.get(&trigrams[at]) == Some(&at) {
                shorter.n_distinct -= 1;
                shorter.n_shared -= usize::from(is_shared(at));
            }
            shorter.start += 1;
        }
        best = best.max(score(run));
    }
    best
}
