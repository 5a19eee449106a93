//! Keeps recursion over deep syntax trees from overflowing the stack.

/// Runs one level of a recursion over a syntax tree, on a new stack segment if necessary.
pub(crate) fn with_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(256 * 1024, 4 * 1024 * 1024, work)
}
