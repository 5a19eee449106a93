//! Names of earlier releases. Their released paths re-export them.

pub use crate::{
    moves::record::MoveRequest as Wish,
    remote::{LeaderSlot as Seat, serve_leader_slot as serve_seat},
};
