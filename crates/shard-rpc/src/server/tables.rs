//! The table descriptors that a client has sent on its connection.

use std::{collections::HashMap, sync::Arc};

use cortex_shard_api::{TableDescriptor, client::ScanSpec};

use crate::protocol::{
    call::{Scan, TableNumber},
    check::{self, Defect},
    frame::{self, FrameError},
    plain::{Argument, Descriptors},
    tables_max,
};

/// Table descriptors by the client's numbers.
#[derive(Default)]
pub(super) struct Tables(HashMap<u32, Result<Arc<TableDescriptor>, Defect>>);

impl Tables {
    /// Registers a descriptor. An invalid one fails the requests that use it.
    pub fn learn(&mut self, version: u32, body: &[u8]) -> Result<(), FrameError> {
        if self.0.len() >= tables_max(version) {
            return Err(FrameError::TooLarge);
        }
        let (number, table): (u32, TableDescriptor) = frame::decode(version, body)?;
        let table = check::table(&table).map(|()| Arc::new(table));
        self.0.insert(number, table);
        Ok(())
    }

    pub fn forget(&mut self) {
        self.0.clear();
    }

    pub fn get(&self, number: TableNumber) -> Result<Arc<TableDescriptor>, Defect> {
        match self.0.get(&number.0) {
            Some(table) => table.clone(),
            None => Err("a table that was not sent"),
        }
    }

    /// Converts an argument from its wire form.
    pub fn receive<T: Argument>(&self, sent: T::Sent) -> Result<T, Defect> {
        T::receive(sent, self)
    }

    pub fn scan(&self, scan: Scan) -> Result<ScanSpec, Defect> {
        let Scan { table, columns, with_identity, access, limit, batch_rows } = scan;
        let table = self.get(table)?;
        let spec = ScanSpec { table, columns, with_identity, access, limit, batch_rows };
        check::scan(&spec)?;
        Ok(spec)
    }
}

impl Descriptors for Tables {
    fn descriptor(&self, number: TableNumber) -> Result<Arc<TableDescriptor>, Defect> {
        self.get(number)
    }
}
