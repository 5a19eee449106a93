//! Window frames that end before they start, such as `ROWS BETWEEN 2 FOLLOWING AND 1 FOLLOWING`.
//!
//! PostgreSQL computes such a frame as empty; DataFusion rejects it. The call is rewritten to read
//! no row of a valid frame. In RANGE mode an offset does not move a NULL sort key, so the frame of
//! such a row is still its peers.

use cortex_shard_api::{Datum, SqlType};
use datafusion::physical_planner::is_window_frame_bound_valid;

use super::{calendar_frames::CalendarFrame, frame_exclusion::reads_frame, window::lower_frame};
use crate::{
    PlanError,
    bind::typed::{FrameBound, FrameUnits, Kind, TypedExpr},
};

/// Rewrites the window calls of an expression whose frame ends before it starts.
pub(super) fn rewrite_empty_frames(expr: &mut TypedExpr) -> Result<(), PlanError> {
    let (ty, position) = (expr.ty, expr.position);
    let Kind::Window(call) = &mut expr.kind else {
        return expr.children_mut().into_iter().try_for_each(rewrite_empty_frames);
    };
    let frame = lower_frame(&call.frame, &call.order_by).map_err(|error| error.at(position))?;
    if is_window_frame_bound_valid(&frame) || CalendarFrame::of(call)?.is_some() {
        return Ok(());
    }
    let has_rows = match (call.frame.units, call.order_by.as_slice()) {
        (FrameUnits::Range, [key]) => TypedExpr::boolean(Kind::IsNull(Box::new(key.expr.clone()))),
        _ => TypedExpr::literal(Datum::Bool(false), SqlType::Bool),
    };
    (call.frame.start, call.frame.end) = (FrameBound::CurrentRow, FrameBound::CurrentRow);
    if !call.call.window_only {
        let terms = std::iter::once(has_rows).chain(call.filter.take());
        call.filter = Some(TypedExpr::and(terms.collect()));
    } else if reads_frame(call) {
        let branches = vec![(has_rows, expr.clone())];
        *expr = TypedExpr::new(Kind::Case { branches, otherwise: None }, ty).at(position);
    }
    Ok(())
}
