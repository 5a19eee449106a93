//! Finds the documents with the highest scores by block-max MaxScore.
//!
//! Blocks are visited from the highest possible score down, until that is below the threshold. In a
//! block, only the terms without which no document reaches the threshold add candidates.

use std::sync::Arc;

use cortex_functions::terms::bm25::Query;
use cortex_shard_api::bm25::Occurrences;

use super::postings::{BLOCK_DOCUMENTS, Block, Postings};

/// Partial sums are added in another order than the score. The margin keeps documents that tie.
const MARGIN: f64 = 1.0 - 1e-9;

/// A binary search in a block costs as much as reading this many postings.
const POSTINGS_PER_SEARCH: usize = 16;

/// The block of a term, with its highest score.
struct Bounded<'a> {
    term: usize,
    block: &'a Block,
    bound: f64,
}

/// Passes each document that may be among the best to `offer`, with its negated score. `offer`
/// returns the score that further documents must reach.
pub(super) fn rank<E>(
    query: &Query,
    lists: &[Arc<Postings>],
    mut offer: impl FnMut(u32, f64) -> Result<f64, E>,
) -> Result<(), E> {
    let bounded = |number| {
        lists.iter().enumerate().filter_map(move |(term, list)| {
            let block = list.block(number)?;
            let bound = block.peaks.iter().map(|it| score(query, term, *it)).fold(0.0, f64::max);
            Some(Bounded { term, block, bound })
        })
    };
    let n_blocks = lists.iter().map(|it| it.n_blocks()).max().unwrap_or(0);
    let mut order: Vec<(f64, usize)> =
        (0..n_blocks).map(|number| (bounded(number).map(|it| it.bound).sum(), number)).collect();
    order.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
    let mut sums = Sums { scores: Box::new([0.0; BLOCK_DOCUMENTS]), candidates: Vec::new() };
    let (mut threshold, mut terms) = (0.0, Vec::new());
    for (bound, number) in order {
        if bound < threshold {
            break;
        }
        terms.clear();
        terms.extend(bounded(number));
        terms.sort_unstable_by(|a, b| b.bound.total_cmp(&a.bound));
        sums.add_terms(query, &terms, threshold);
        let Sums { scores, candidates } = &mut sums;
        // The best come first, so that the threshold rises before more rows are read.
        candidates.sort_unstable_by(|a, b| scores[slot(*b)].total_cmp(&scores[slot(*a)]));
        for document in candidates.drain(..) {
            if std::mem::take(&mut scores[slot(document)]) >= threshold {
                let find = |term: usize| {
                    lists[term].block(number)?.find(document).map(|it| (it.frequency, it.length))
                };
                threshold = offer(document, query.distance(find))? * MARGIN;
            }
        }
    }
    Ok(())
}

#[inline]
fn score(query: &Query, term: usize, found: Occurrences) -> f64 {
    query.term_score(term, found.frequency, found.length)
}

#[inline]
fn slot(document: u32) -> usize {
    document as usize % BLOCK_DOCUMENTS
}

/// The partial scores of one block. They are 0 except for the candidates.
struct Sums {
    scores: Box<[f64; BLOCK_DOCUMENTS]>,
    candidates: Vec<u32>,
}

impl Sums {
    /// Leaves the documents that reach the threshold as candidates. The terms descend by bound.
    fn add_terms(&mut self, query: &Query, terms: &[Bounded<'_>], threshold: f64) {
        let mut rest: f64 = terms.iter().map(|it| it.bound).sum();
        for Bounded { term, block, bound } in terms {
            let is_essential = rest.max(*bound) >= threshold;
            if !is_essential {
                self.prune(threshold - rest);
            }
            rest = (rest - bound).max(0.0);
            let Sums { scores, candidates } = self;
            if !is_essential && candidates.len() * POSTINGS_PER_SEARCH < block.postings.len() {
                for document in candidates {
                    scores[slot(*document)] +=
                        block.find(*document).map_or(0.0, |it| score(query, *term, it));
                }
                continue;
            }
            for (document, found) in &block.postings {
                let sum = &mut scores[slot(*document)];
                if *sum > 0.0 {
                    *sum += score(query, *term, *found);
                } else if is_essential && score(query, *term, *found) + rest >= threshold {
                    *sum = score(query, *term, *found);
                    candidates.push(*document);
                }
            }
        }
        self.prune(threshold);
    }

    fn prune(&mut self, least: f64) {
        self.candidates.retain(|document| {
            let sum = &mut self.scores[slot(*document)];
            if *sum < least {
                *sum = 0.0;
            }
            *sum > 0.0
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cortex_functions::terms::bm25::Config;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn skipping_keeps_the_best_documents_and_their_ties() {
        let (mut n_offered, mut n_matching) = (0, 0);
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut lists, mut model) = (vec![Postings::default(); 4], BTreeMap::new());
            for term in (0..4).cycle().take(12) {
                let changes = (0..4_usize.pow(term as u32 + 1)).map(|_| {
                    let document = random.random_range(0..400);
                    let found = Occurrences {
                        frequency: random.random_range(0..4),
                        length: 5 + document % 7,
                    };
                    let found = Some(found).filter(|it| it.frequency > 0);
                    model.insert((term, document), found.map(|it| (it.frequency, it.length)));
                    (document, found)
                });
                lists[term].apply(changes.collect());
            }
            let counts: Vec<u64> = lists.iter().map(|it| it.n_documents).collect();
            assert_eq!(counts.iter().sum::<u64>(), model.values().flatten().count() as u64);
            let query = Query::new(Config::named("simple").expect("valid input"), "a b c d")
                .expect("valid input")
                .weighted((1.2, 0.75), 400, 3200, &counts);
            let k = random.random_range(1..40);
            let keep_best = |all: &mut Vec<(f64, u32)>| {
                all.sort_by(|a, b| a.partial_cmp(b).expect("valid input"));
                all.truncate(k);
            };
            let all = (0..400).map(|id| (query.distance(|term| *model.get(&(term, id))?), id));
            let mut expected: Vec<_> = all.filter(|it| it.0 < 0.0).collect();
            n_matching += expected.len();
            keep_best(&mut expected);
            let (lists, mut found) = (Vec::from_iter(lists.into_iter().map(Arc::new)), Vec::new());
            let offer = |document, distance| {
                n_offered += 1;
                found.push((distance, document));
                keep_best(&mut found);
                Ok::<_, ()>(found.get(k - 1).map_or(0.0, |it| -it.0))
            };
            rank(&query, &lists, offer).expect("valid input");
            assert_eq!(found, expected, "seed {seed}");
        }
        assert!(n_offered * 3 < n_matching, "{n_offered} of {n_matching}");
    }
}
