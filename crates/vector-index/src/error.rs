//! Errors of an index, with one variant for each case that a caller can handle.

/// An error of this crate. None of them leaves an index half changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The vector's number of dimensions differs from the index's.
    #[error("expected {expected} dimensions, not {found}")]
    DimMismatch {
        /// Dimensions of the index.
        expected: usize,
        /// Dimensions of the vector.
        found: usize,
    },

    /// A value is NaN, infinite, or too large for the element type.
    #[error("value at position {position} is not a finite number of the element type")]
    NotFinite {
        /// Position of the first such value, from 0.
        position: usize,
    },

    /// The vector's type differs from the index's, for example dense instead of sparse.
    #[error("the vector is not of the index's element type")]
    OtherElement,

    /// The indices of a sparse vector's values are not ascending.
    #[error("the indices of a sparse vector are not in ascending order")]
    PlacesNotAscending,

    /// The combination of options is not supported.
    #[error("metric, element type, quantization and engine are incompatible")]
    OptionsDisagree,

    /// An option is outside its bounds.
    #[error("{option} = {value} is outside {least}..={most}")]
    BadOption {
        /// Name of the option.
        option: &'static str,
        /// The requested value.
        value: usize,
        /// Least value allowed.
        least: usize,
        /// Greatest value allowed.
        most: usize,
    },

    /// The engine is not part of this build.
    #[error("this server was built without the engine \"hnsw_rs\"")]
    EngineMissing,

    /// The keys of a filter are not ascending.
    #[error("the keys of a filter are not in ascending order")]
    KeysNotAscending,

    /// Every slot number is in use.
    #[error("the index holds {slots} entries and can take no more")]
    Full {
        /// Slots in use.
        slots: usize,
    },

    /// The snapshot cannot be used: the index must be rebuilt from the rows.
    #[error("vector index snapshot is damaged: {what}")]
    Damaged {
        /// Description of the damage.
        what: &'static str,
    },

    /// The snapshot was made by another version of this crate, or for another index.
    #[error("vector index snapshot does not match this index: {what}")]
    Foreign {
        /// The property that differs.
        what: &'static str,
    },

    /// Reading or writing a snapshot failed.
    #[error("vector index snapshot could not be read or written")]
    Io(#[from] std::io::Error),
}

impl Error {
    /// Returns true if the remedy is to rebuild the index from the rows.
    #[must_use]
    pub fn is_rebuild_needed(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Foreign { .. })
    }
}

/// Results of this crate.
pub type Result<T> = std::result::Result<T, Error>;
