//! CortexQL tests over the wire that the files in `slt/cortexql/` cannot express.

mod twins;

mod errors;

mod tutorial;

mod parameters;
