//! Puts the engine's network operator in the place of each shuffled input of a fragment.

use std::{collections::BTreeMap, sync::Arc};

use cortex_functions::{
    shuffle::{ShuffleStepExec, Step},
    walk::Walk,
};
use datafusion::{
    common::{internal_err, tree_node::Transformed},
    error::Result,
    execution::{TaskContext, config::SessionConfig},
    physical_expr::{Partitioning, expressions::lit},
    physical_plan::{ExecutionPlan, empty::EmptyExec, repartition::RepartitionExec},
};
use datafusion_distributed::{
    DistributedCodec, DistributedExt, DistributedTaskContext, NetworkBoundary, NetworkBoundaryExt,
    NetworkShuffleExec, Stage,
};
use datafusion_proto::physical_plan::{DefaultPhysicalProtoConverter, PhysicalExtensionCodec};
use uuid::Uuid;

use crate::channel::{Channel, Peers, worker_url};

type Plan = Arc<dyn ExecutionPlan>;

/// Returns a plan that can run with `config`. Without `peers`, all tasks must be in this process.
pub fn connect_inputs(
    plan: Plan,
    config: &mut SessionConfig,
    peers: Option<&Arc<Peers>>,
) -> Result<Plan> {
    let mut stages = BTreeMap::new();
    let connected = plan.transform_up(|node| {
        let Some(
            input @ ShuffleStepExec {
                step: Step::Consume { producers, partition, n_partitions },
                ..
            },
        ) = node.downcast_ref()
        else {
            return Ok(Transformed::no(node));
        };
        config.set_extension(Arc::new(DistributedTaskContext {
            task_index: *partition,
            task_count: *n_partitions,
        }));
        stages.insert(input.stage, (producers.clone(), input.schema()));
        network_input(input, producers.len()).map(Transformed::yes)
    })?;
    if !stages.is_empty() {
        config.set_distributed_channel_resolver(Channel {
            stages: Arc::new(stages),
            peers: peers.cloned(),
        });
    }
    Ok(connected.data)
}

fn network_input(input: &ShuffleStepExec, n_producers: usize) -> Result<Plan> {
    // The producers got the keys with their tasks, so a constant stands for them here.
    let partitioning = Partitioning::Hash(vec![lit(0)], 1);
    let rows = RepartitionExec::try_new(Arc::new(EmptyExec::new(input.schema())), partitioning)?;
    let local = Arc::new(NetworkShuffleExec::try_new(Arc::new(rows), 0)?);
    // Decoding is the engine's only public way to create a remote stage.
    let (mut bytes, converter) = (Vec::new(), DefaultPhysicalProtoConverter {});
    DistributedCodec.try_encode(local.clone(), &mut bytes, &converter)?;
    let decoded = DistributedCodec.try_decode(&bytes, &[], &TaskContext::default(), &converter)?;
    let Some(Stage::Remote(mut stage)) =
        decoded.as_network_boundary().map(|it| it.input_stage().clone())
    else {
        return internal_err!("a decoded shuffle has no remote stage");
    };
    stage.query_id = Uuid::from_u128(input.stage.0);
    stage.workers = vec![worker_url(); n_producers];
    Ok(local.with_input_stage(Stage::Remote(stage))?)
}
