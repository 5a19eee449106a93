//! Reads a table together with its partitions or children.

use cortex_shard_api::client::Row;
use futures::future::BoxFuture;

use crate::{
    Halt,
    plan::{Extent, MemberRead, Members, TableAccess},
    run::Run,
    scan::Scan,
};

impl Run<'_> {
    /// Returns the rows of a table and of its descendants.
    pub(crate) fn read_members<'r>(
        &'r mut self,
        access: &'r TableAccess,
        members: &'r Members,
    ) -> BoxFuture<'r, Result<Vec<Row>, Halt>> {
        Box::pin(async move {
            let (filter, mut parameters) = (members.filter.as_ref(), Vec::new());
            for parameter in &members.parameters {
                parameters.push(self.value(parameter).await?);
            }
            let below =
                self.host.matching_members(&access.table, filter, &parameters, &self.eval)?;
            let (mut rows, mut unread, mut scans) = (Vec::new(), Vec::new(), Vec::new());
            // A root without rows is read too: with it, shards reject an outdated family.
            for at in [0].into_iter().chain(below) {
                let member = members.reads.get(&at).ok_or(Halt::Invalid)?;
                if let Some(cached) = self.cached_rows.get(&member.first_register).cloned() {
                    self.charge_rows(&cached)?;
                    rows.extend_from_slice(&cached);
                } else {
                    let is_whole = member.access.extent == Extent::Whole;
                    let n_wanted = is_whole.then_some(self.small_table_rows + 1);
                    scans.push(
                        Scan::new(self, &member.access, member.first_register, n_wanted).await?,
                    );
                    unread.push(member);
                }
                self.charge(1)?;
                self.cooperate().await;
            }
            Scan::start_all(self, &mut scans).await?;
            for (member, scan) in unread.into_iter().zip(scans) {
                rows.extend(self.read_member(member, scan).await?);
            }
            Ok(rows)
        })
    }

    /// Returns the rows of a scan as rows of the root.
    async fn read_member(
        &mut self,
        member: &MemberRead,
        mut scan: Scan<'_>,
    ) -> Result<Vec<Row>, Halt> {
        let (is_whole, mut rows) = (member.access.extent == Extent::Whole, Vec::new());
        while scan.load(self).await? {
            if is_whole && rows.len() == self.small_table_rows {
                return Err(Halt::TooLarge);
            }
            rows.push(member.row.iter().map(|it| self.evaluate(it)).collect::<Result<Row, _>>()?);
        }
        if is_whole {
            self.cached_rows.insert(member.first_register, rows[..].into());
        }
        self.cooperate().await;
        Ok(rows)
    }
}
