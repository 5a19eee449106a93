//! Requests that consist only of their arguments, generated from the second part of
//! `shard_requests!`.

use std::{fmt, sync::Arc, time::Duration};

use cortex_shard_api::{
    LogIndex, MoveId, ShardError, ShardId, SnapshotId, StorageId, TableDescriptor, TxnId,
    client::SequenceSpec,
    ids::{NodeId, Term},
    moves::{HoldRanges, TableRanges},
    notifications::QueuePosition,
    replica::{ConfirmRequest, LogRequest, PageRequest, VoteRequest},
    shard_requests,
    statistics::SampleRequest,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    call::{Ranges, TableNumber},
    check::Defect,
};

/// Gives descriptors numbers that the other side knows.
pub(crate) trait Numbers {
    fn number(&mut self, table: &Arc<TableDescriptor>) -> Result<TableNumber, ShardError>;

    /// Returns the server's number of a snapshot.
    fn snapshot(&self, snapshot: SnapshotId) -> Result<SnapshotId, ShardError>;
}

/// Finds them again.
pub(crate) trait Descriptors {
    fn descriptor(&self, number: TableNumber) -> Result<Arc<TableDescriptor>, Defect>;
}

/// The wire form of an argument. Tables are sent as numbers, and other arguments unchanged.
pub(crate) trait Argument: Sized {
    type Sent: Serialize + DeserializeOwned + fmt::Debug + Send;

    fn send(self, numbers: &mut dyn Numbers) -> Result<Self::Sent, ShardError>;

    fn receive(sent: Self::Sent, descriptors: &dyn Descriptors) -> Result<Self, Defect>;
}

macro_rules! travel_as_they_are {
    ($($ty:ty),*) => {
        $(impl Argument for $ty {
            type Sent = $ty;

            fn send(self, _numbers: &mut dyn Numbers) -> Result<$ty, ShardError> {
                Ok(self)
            }

            fn receive(sent: $ty, _descriptors: &dyn Descriptors) -> Result<$ty, Defect> {
                Ok(sent)
            }
        })*
    };
}

travel_as_they_are!(
    ConfirmRequest,
    Duration,
    LogIndex,
    LogRequest,
    MoveId,
    NodeId,
    Option<QueuePosition>,
    PageRequest,
    SampleRequest,
    SequenceSpec,
    ShardId,
    StorageId,
    Term,
    TxnId,
    VoteRequest,
    cortex_shard_api::takeover::Takeover,
    bool,
    u8,
    cortex_shard_api::changes::RowChangesRequest,
    cortex_shard_api::commits::Receipt,
    cortex_shard_api::commits::RecordHead,
    cortex_shard_api::centroids::CentroidRequest,
    cortex_shard_api::copies::CopyCursor,
    cortex_shard_api::log_holds::LogChange,
    cortex_shard_api::rekeys::QueueRequest,
    cortex_shard_api::rekeys::Ticket,
    i64,
    u32
);

impl<T: Argument> Argument for Vec<T> {
    type Sent = Vec<T::Sent>;

    fn send(self, numbers: &mut dyn Numbers) -> Result<Vec<T::Sent>, ShardError> {
        self.into_iter().map(|item| item.send(numbers)).collect()
    }

    fn receive(sent: Vec<T::Sent>, descriptors: &dyn Descriptors) -> Result<Vec<T>, Defect> {
        sent.into_iter().map(|item| T::receive(item, descriptors)).collect()
    }
}

impl Argument for Arc<TableDescriptor> {
    type Sent = TableNumber;

    fn send(self, numbers: &mut dyn Numbers) -> Result<TableNumber, ShardError> {
        numbers.number(&self)
    }

    fn receive(sent: TableNumber, descriptors: &dyn Descriptors) -> Result<Self, Defect> {
        descriptors.descriptor(sent)
    }
}

impl Argument for SnapshotId {
    type Sent = SnapshotId;

    fn send(self, numbers: &mut dyn Numbers) -> Result<SnapshotId, ShardError> {
        numbers.snapshot(self)
    }

    fn receive(sent: SnapshotId, _descriptors: &dyn Descriptors) -> Result<Self, Defect> {
        Ok(sent)
    }
}

impl Argument for TableRanges {
    type Sent = Ranges;

    fn send(self, numbers: &mut dyn Numbers) -> Result<Ranges, ShardError> {
        Ok(Ranges { table: numbers.number(&self.table)?, ranges: self.ranges })
    }

    fn receive(sent: Ranges, descriptors: &dyn Descriptors) -> Result<TableRanges, Defect> {
        Ok(TableRanges { table: descriptors.descriptor(sent.table)?, ranges: sent.ranges })
    }
}

impl Argument for HoldRanges {
    type Sent = (MoveId, Vec<Ranges>, Duration, Duration);

    fn send(self, numbers: &mut dyn Numbers) -> Result<Self::Sent, ShardError> {
        Ok((self.id, self.tables.send(numbers)?, self.grace, self.limit))
    }

    fn receive(sent: Self::Sent, descriptors: &dyn Descriptors) -> Result<HoldRanges, Defect> {
        let (id, tables, grace, limit) = sent;
        Ok(HoldRanges { id, tables: Argument::receive(tables, descriptors)?, grace, limit })
    }
}

/// The number of requests in each earlier protocol version. New requests are appended, and the
/// newest version has all.
const REQUESTS: [(u32, usize); 5] = [(9, 23), (10, 25), (11, 25), (12, 26), (13, 32)];

/// Whether a version has the request with this number, counted from 0.
pub(crate) fn is_known(version: u32, number: usize) -> bool {
    let earlier = REQUESTS.iter().find(|(it, _)| *it == version);
    earlier.is_none_or(|(_, n_requests)| number < *n_requests)
}

macro_rules! is_long {
    (quick) => {
        false
    };
    (long) => {
        true
    };
}

macro_rules! messages {
    (
        $($(#[$_doc:meta])* fn $_name:ident($($_arg:ident: $_ty:ty),*) -> $_answer:ty;)*
        plain {
            $(
                $(#[$_plain_doc:meta])*
                $variant:ident = $pace:ident
                fn $_plain:ident($($_plain_arg:ident: $ty:ty),*) -> $_plain_answer:ty;
            )*
        }
    ) => {
        /// A request with its arguments. The order of variants is part of the format.
        #[derive(Debug, Serialize, Deserialize)]
        pub(crate) enum Plain {
            $($variant($(<$ty as Argument>::Sent),*),)*
        }

        #[derive(Clone, Copy)]
        enum Number {
            $($variant),*
        }

        impl Plain {
            /// Returns true if this protocol version has the request.
            pub fn is_known_in(&self, version: u32) -> bool {
                let number = match self {
                    $(Plain::$variant(..) => Number::$variant,)*
                };
                is_known(version, number as usize)
            }

            /// See `Call::is_long`.
            pub fn is_long(&self) -> bool {
                match self {
                    $(Plain::$variant(..) => is_long!($pace),)*
                }
            }
        }
    };
}

shard_requests!(messages);
