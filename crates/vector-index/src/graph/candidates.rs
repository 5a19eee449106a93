//! Searches of an index without full vectors: candidates with lower bounds, for the caller to
//! rescore.

use super::Graph;
use crate::{
    flat,
    index::{Answer, Hit, Request, Statistics},
    int4,
    options::Metric,
    quantize::{self, Probe},
};

/// A traversal keeps at least this many candidates per result, because the codes misorder them.
const OVERSAMPLING: usize = 2;

/// Margin of a traversal's bounds, in standard deviations of the estimate's error.
const DEVIATIONS: f32 = 3.0;

impl Graph {
    /// Implements [`crate::VectorIndex::candidates`] for int4 codes.
    pub(super) fn bounded_candidates(&self, probe: &Probe, request: &Request<'_>) -> Answer {
        let (options, slots) = (&self.store.options, self.store.slots.read());
        let rounding = quantize::rounding(options.dim);
        // No bound holds where a norm overflows, or where a product depends on a norm that vanishes.
        let is_unbounded = |norm2: f32| {
            quantize::is_loose(options.metric, norm2)
                || (options.metric == Metric::InnerProduct && norm2 < f32::MIN_POSITIVE)
        };
        let hit = |id: u32, error_share: f32| {
            let rank = if is_unbounded(probe.norm2) || is_unbounded(slots.norm2(id)) {
                f32::NEG_INFINITY
            } else {
                // The last term covers products that underflow.
                let error = error_share * slots.rank_error(probe, id, rounding) + f32::MIN_POSITIVE;
                slots.rank(probe, id) - error
            };
            Hit { key: slots.key(id), distance: options.metric.distance(rank.into()) }
        };
        let ef = request.ef.max(request.k.saturating_mul(OVERSAMPLING));
        let (mut hits, mut spent) = (Vec::new(), Statistics::default());
        match self.try_traversal(&slots, probe, &Request { ef, ..*request }, &mut spent) {
            Some(found) => {
                // The worst case is an error parallel to the query. The rotation makes its direction
                // random, so the standard deviation in n dimensions is 1/√n of the worst case.
                let error_share = DEVIATIONS / (2.0 * int4::n_bytes(options.dim) as f32).sqrt();
                hits.extend(found.into_iter().map(|id| hit(id, error_share)));
            }
            None => {
                let add = |id: u32| hits.push(hit(id, 1.0));
                flat::for_each_match(
                    &self.store,
                    &slots,
                    request.at,
                    request.filter,
                    &mut spent,
                    add,
                );
            }
        }
        drop(slots);
        hits.sort_unstable_by(Hit::order);
        Answer { hits, statistics: spent }
    }
}
