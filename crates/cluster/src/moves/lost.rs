//! Gives the slots, ranges, schemas and sequences of a lost shard to another shard, without rows.
//!
//! No fence is needed: a request with an old map goes to the lost shard and fails.

use cortex_catalog::{
    Catalog,
    placement::{set_placement, set_range, set_schema_home, set_sequence_home, set_slots},
};
use cortex_errors::{PgError, client::LOST_QUORUM_HINT};
use cortex_shard_api::{
    ShardId, client::SequenceState, cluster::MemberState, descriptor::Placement,
};

use super::{Moves, plan::runs_of};
use crate::{
    dependencies::Dependencies,
    promotion::{ask, not_now},
};

impl Moves {
    /// Gives up the data of a shard without reachable replicas. Returns the affected objects.
    pub async fn abandon(&self, lost: ShardId) -> Result<Vec<String>, PgError> {
        let failed = |cause: String, hint: &str| {
            Err(not_now(format!("could not give up the data of shard {lost}: {cause}"))
                .with_hint(hint))
        };
        let cluster = self.store.cluster();
        let guard = self.store.lock_catalog(self.timing.lock_wait).await?;
        let (base, members) = (self.store.current(), cluster.fresh_members().await?);
        let asked = ask(&|shard, address| cluster.replica(shard, address), &members, lost).await?;
        if let Some(it) = asked.iter().find(|it| it.status.is_some()) {
            let hint = match cluster.missing_voters(lost) {
                Some(_) => LOST_QUORUM_HINT,
                None => "Promote that replica if necessary, and run cortex.drain_shard.",
            };
            return failed(format!("node {} has a replica", it.replica.node), hint);
        }
        // The other copies still have the rows, but cannot become the primary copy.
        if let Some(it) = base.tables.values().find(|it| it.descriptor.primary_copy() == Some(lost))
        {
            let cause =
                format!("it has the primary copy of table {}", it.descriptor.qualified_name());
            return failed(cause, "Restore a backup.");
        }
        // A move may have raised fences above the epochs of the catalog.
        if let Some(it) = self.records.all().await?.iter().find(|it| it.is_open()) {
            return failed(
                format!("move {} has not ended", it.id),
                "Wait for the move, or abort it.",
            );
        }
        let mut others = cluster.placeable(&base);
        others.retain(|it| {
            *it != lost
                && members.shards().any(|shard| shard.id == it.0 && shard.state == MemberState::Up)
        });
        let Some(&to) = others.first() else {
            return failed(
                "no other shard is up".to_owned(),
                "Start another shard, or restore a backup.",
            );
        };
        let target = cluster.led_shard(to).await?;
        cluster.meta().set_draining(lost, true).await?;

        let (mut next, mut affected) = reassign(&base, lost, to);
        let dependencies = Dependencies::on(cluster, [to]);
        for sequence in base.sequences.values() {
            if sequence.home != lost {
                continue;
            }
            // Other shards may store its values, so it stays exhausted until `setval`.
            let spec = &sequence.spec;
            let last_value = if spec.increment > 0 { spec.max } else { spec.min };
            let turn = target.sequence_get(spec).await?.map_or(0, |it| it.turn) + 1;
            let state = SequenceState { last_value, is_called: true, is_gone: false, turn };
            target.sequence_set(spec, state).await?;
            set_sequence_home(&mut next, sequence.oid, to);
            affected.push(format!("sequence {}", sequence.name));
        }
        dependencies.secure(&self.store).await?;
        let published = self.store.publish_with(&base, &next, Vec::new()).await?;
        drop(guard);
        self.store.await_gateways(published.version).await;
        Ok(affected)
    }
}

/// Returns the catalog with the new owner, and the tables that lose rows.
fn reassign(base: &Catalog, lost: ShardId, to: ShardId) -> (Catalog, Vec<String>) {
    let (mut next, mut affected) = (base.clone(), Vec::new());
    for map in base.groups.values().map(|it| &it.map).filter(|it| it.owner.contains(&lost)) {
        let slots =
            (0..).zip(map.owner.iter()).filter(|(_, it)| **it == lost).map(|(slot, _)| slot);
        set_slots(&mut next, map.group, Some((&runs_of(slots), to)), map.epoch + 1);
    }
    for table in
        base.tables.values().map(|it| &it.descriptor).filter(|it| it.shards().contains(&lost))
    {
        let epoch = table.epoch() + 1;
        match &table.placement {
            Placement::Reference(_) => continue,
            Placement::Hash { .. } => {}
            Placement::Home(_) => {
                set_placement(&mut next, table.oid, Some(Placement::Home(to)), epoch)
            }
            Placement::Range { map, .. } => {
                let bound = |at: usize| map.splits.get(at).map(Vec::as_slice);
                for range in (0..map.owner.len()).filter(|it| map.owner[*it] == lost) {
                    let bounds = (range.checked_sub(1).and_then(bound), bound(range));
                    set_range(&mut next, table.oid, Some((bounds, to)), epoch);
                }
            }
        }
        affected.push(format!("table {}", table.qualified_name()));
    }
    for schema in base.schemas.values().filter(|it| it.home == lost) {
        set_schema_home(&mut next, schema.oid, to);
    }
    (next, affected)
}
