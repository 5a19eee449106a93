//! Transaction blocks and savepoints around the generated statements.

use rand::RngExt;

use super::{Generator, Kind, Statement};

impl Generator {
    /// Sometimes queues statements that change the transaction state. About two thirds of all
    /// statements run in a block; the others take the autocommit path.
    pub(super) fn queue_transaction_control(&mut self) {
        let Some(depth) = self.savepoint_depth else {
            if self.one_in(16) {
                self.control("BEGIN".to_owned(), Some(0));
            }
            return;
        };
        let savepoint = self.random.random_range(1..=depth.max(1));
        match self.random.random_range(0..64) {
            0 => self.end_block("COMMIT"),
            1 => self.end_block("ROLLBACK"),
            2..7 => self.control(format!("SAVEPOINT s{}", depth + 1), Some(depth + 1)),
            7..11 if depth > 0 => {
                self.control(format!("ROLLBACK TO s{savepoint}"), Some(savepoint))
            }
            11..13 if depth > 0 => {
                self.control(format!("RELEASE s{savepoint}"), Some(savepoint - 1))
            }
            13 if depth > 0 => {
                let sql = self.failing_insert();
                self.queued.push_back(Statement::new(Kind::Failing, sql));
                self.control(format!("ROLLBACK TO s{savepoint}"), Some(savepoint));
            }
            _ => {}
        }
    }

    fn control(&mut self, sql: String, savepoint_depth: Option<u32>) {
        self.queued.push_back(Statement::new(Kind::Control, sql));
        self.savepoint_depth = savepoint_depth;
    }

    /// Ends the block, then reads the written tables whole: a wrong write may show nowhere else.
    fn end_block(&mut self, sql: &str) {
        self.control(sql.to_owned(), None);
        for table in std::mem::take(&mut self.written) {
            self.queued.push_back(Statement::new(Kind::Audit, format!("SELECT * FROM {table}")));
        }
    }
}
