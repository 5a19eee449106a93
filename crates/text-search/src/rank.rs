//! `ts_rank` and `ts_rank_cd`. The arithmetic mixes `f32` and `f64` as PostgreSQL's does, so that
//! the results are equal in every digit.

use crate::{
    matching::{Occurrence, Span},
    query::{Node, Operator, Query, Term},
    vector::{POSITION_MAX, Position, Vector},
};

/// The factors of the weights D, C, B and A.
pub type Weights = [f32; 4];
/// The factors that apply unless the caller gives others.
pub const DEFAULT_WEIGHTS: Weights = [0.1, 0.2, 0.4, 1.0];

/// Stands for the positions of a lexeme that has none.
const UNKNOWN: &[Position] = &[Position { at: POSITION_MAX, weight: 0 }];
/// The sum of 1/n² for all n, as PostgreSQL rounds it.
const SUM_OF_INVERSE_SQUARES: f64 = 1.644_934_066_85;

/// Returns the position lists of the lexemes that each distinct term matches.
fn occurrences<'v>(vector: &'v Vector<'_>, root: &Node) -> Vec<Vec<&'v [Position]>> {
    let mut terms = root.terms();
    terms.sort_by(|left, right| left.text.cmp(&right.text));
    terms.dedup_by(|left, right| left.text == right.text);
    let lists = |term: &Term| {
        vector.find(&term.text, term.is_prefix).iter().map(|it| &it.positions[..]).collect()
    };
    terms.into_iter().map(lists).collect()
}

fn or_unknown(positions: &[Position]) -> &[Position] {
    if positions.is_empty() { UNKNOWN } else { positions }
}

/// Ranks by how close the terms are to each other.
fn by_proximity(weights: &Weights, terms: &[Vec<&[Position]>]) -> f32 {
    let mut rank = None::<f32>;
    for (index, lists) in terms.iter().enumerate() {
        let earlier = || terms[..index].iter().filter_map(|it| it.last());
        for (own, other) in lists.iter().flat_map(|own| earlier().map(move |other| (own, other))) {
            cortex_limits::poll();
            for (a, b) in
                or_unknown(own).iter().flat_map(|a| or_unknown(other).iter().map(move |b| (a, b)))
            {
                let closeness = match a.at.abs_diff(b.at) {
                    0 if !own.is_empty() && !other.is_empty() => continue,
                    distance @ 1..=100 => {
                        (1.0 / (1.005 + 0.05 * (f64::from(distance) / 1.5 - 2.0).exp())) as f32
                    }
                    _ => 1e-30,
                };
                let pair =
                    (weights[usize::from(a.weight)] * weights[usize::from(b.weight)] * closeness)
                        .sqrt();
                rank = Some(rank.map_or(pair, |it| {
                    (1.0 - (1.0 - f64::from(it)) * (1.0 - f64::from(pair))) as f32
                }));
            }
        }
    }
    rank.unwrap_or(1e-20)
}

/// Ranks by how often the terms occur.
fn by_frequency(weights: &Weights, terms: &[Vec<&[Position]>]) -> f32 {
    let mut rank = 0_f32;
    for positions in terms.iter().flatten() {
        let (mut sum, mut best, mut best_divisor) = (0_f32, -1_f32, 1_f32);
        for (position, number) in or_unknown(positions).iter().zip(1_u32..) {
            let (weight, divisor) =
                (weights[usize::from(position.weight)], (number * number) as f32);
            sum += weight / divisor;
            if weight > best {
                (best, best_divisor) = (weight, divisor);
            }
        }
        rank = (f64::from(rank)
            + f64::from(best + sum - best / best_divisor) / SUM_OF_INVERSE_SQUARES)
            as f32;
    }
    rank / terms.len() as f32
}

/// Returns the number of words and the number of distinct lexemes.
fn lengths(vector: &Vector<'_>) -> (f64, f64) {
    (
        vector.0.iter().map(|it| it.positions.len().max(1)).sum::<usize>() as f64,
        vector.0.len() as f64,
    )
}

/// Computes `ts_rank`. The bits of `normalization` are those of PostgreSQL.
pub fn rank(weights: &Weights, vector: &Vector<'_>, query: &Query, normalization: i32) -> f32 {
    let Some(root) = query.0.as_ref().filter(|_| !vector.0.is_empty()) else { return 0.0 };
    let terms = occurrences(vector, root);
    let needs_all =
        matches!(root, Node::Binary(Operator::And | Operator::Phrase(_), ..)) && terms.len() > 1;
    let mut rank =
        if needs_all { by_proximity(weights, &terms) } else { by_frequency(weights, &terms) };
    let ((n_words, n_lexemes), log2) = (lengths(vector), |n: f64| (n + 1.0).ln() / 2_f64.ln());
    for (bit, divisor) in [(1, log2(n_words)), (2, n_words), (8, n_lexemes), (16, log2(n_lexemes))]
    {
        if normalization & bit != 0 {
            rank = (f64::from(rank) / divisor) as f32;
        }
    }
    if normalization & 32 == 0 { rank } else { rank / (rank + 1.0) }
}

/// An occurrence of a lexeme that some term matches.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Hit<'a> {
    at: u16,
    weight: u8,
    lexeme: &'a str,
}

impl Occurrence for Hit<'_> {
    fn position(&self) -> usize {
        self.at.into()
    }

    fn is_of(&self, term: &Term) -> bool {
        term.matches(self.lexeme) && term.accepts(self.weight)
    }
}

/// Returns the first shortest run of hits that matches the query.
fn first_cover(hits: &[Hit<'_>], root: &Node) -> Option<(usize, usize)> {
    let matches = |run| {
        cortex_limits::poll();
        root.matches(&Span(run))
    };
    let last = (0..hits.len()).find(|last| matches(&hits[..=*last]))?;
    Some(((0..=last).rev().find(|first| matches(&hits[*first..=last]))?, last))
}

/// Computes `ts_rank_cd`, the cover density.
pub fn rank_by_covers(
    weights: &Weights,
    vector: &Vector<'_>,
    query: &Query,
    normalization: i32,
) -> f32 {
    let Some(root) = &query.0 else { return 0.0 };
    let mut hits = Vec::new();
    for term in root.terms() {
        for lexeme in vector.find(&term.text, term.is_prefix) {
            let positions = lexeme.positions.iter().filter(|it| term.accepts(it.weight));
            hits.extend(positions.map(|it| Hit {
                at: it.at,
                weight: it.weight,
                lexeme: &lexeme.text,
            }));
        }
    }
    hits.sort_unstable();
    hits.dedup();
    let (mut rest, mut rank, mut middles) = (&hits[..], 0_f64, Vec::new());
    while let Some((first, last)) = first_cover(rest, root) {
        let inverse: f64 = rest[first..=last]
            .iter()
            .map(|it| 1.0 / f64::from(weights[usize::from(it.weight)]))
            .sum();
        let (start, end, n_steps) = (rest[first].position(), rest[last].position(), last - first);
        let n_other_words = (end - start).checked_sub(n_steps).unwrap_or(n_steps / 2);
        rank += (n_steps + 1) as f64 / inverse / (1 + n_other_words) as f64;
        middles.push((start + end) as f64 / 2.0);
        rest = &rest[first + 1..];
    }
    if middles.is_empty() {
        return 0.0;
    }
    let closeness: f64 =
        middles.windows(2).filter(|it| it[1] > it[0]).map(|it| 1.0 / (it[1] - it[0])).sum();
    let (n_words, n_lexemes) = lengths(vector);
    let spread = if closeness > 0.0 { middles.len() as f64 / closeness } else { 1.0 };
    for (bit, divisor) in [
        (1, (n_words + 1.0).ln()),
        (2, n_words),
        (4, spread),
        (8, n_lexemes),
        (16, (n_lexemes + 1.0).ln() / 2_f64.ln()),
    ] {
        if normalization & bit != 0 {
            rank /= divisor;
        }
    }
    (if normalization & 32 == 0 { rank } else { rank / (rank + 1.0) }) as f32
}
