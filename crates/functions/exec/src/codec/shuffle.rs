//! Encodes the steps of shuffles.

use std::sync::Arc;

use datafusion::{error::Result, physical_plan::ExecutionPlan};
use datafusion_proto::{
    physical_plan::{PhysicalPlanDecodeContext, PhysicalProtoConverterExtension},
    protobuf::{
        PhysicalExprNode, PhysicalExtensionNode, PhysicalPlanNode,
        physical_plan_node::PhysicalPlanType,
    },
};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::{
    encode::NameCodec,
    frame::malformed,
    kinds::SHUFFLE,
    rows::{decode_schema, encode_schema},
};
use crate::shuffle::{Output, SHARDS_MAX, ShuffleStepExec, StageId, Step};

#[derive(Serialize, Deserialize)]
struct Encoded {
    stage: StageId,
    step: Step,
    schema: Vec<u8>,
    keys: Vec<Vec<u8>>,
}

pub(super) fn encode(
    node: &ShuffleStepExec,
    converter: &dyn PhysicalProtoConverterExtension,
) -> Result<PhysicalPlanNode> {
    let key = |key| Ok(converter.physical_expr_to_proto(key, &NameCodec)?.encode_to_vec());
    let encoded = Encoded {
        stage: node.stage,
        step: node.step.clone(),
        schema: encode_schema(&node.schema())?,
        keys: node.keys.iter().map(key).collect::<Result<_>>()?,
    };
    let inputs = node.input.iter().map(|it| converter.execution_plan_to_proto(it, &NameCodec));
    let mut bytes = vec![SHUFFLE];
    postcard::to_extend(&encoded, &mut bytes).map_err(|it| malformed(it.to_string()))?;
    let extension = PhysicalExtensionNode { node: bytes, inputs: inputs.collect::<Result<_>>()? };
    Ok(PhysicalPlanNode { physical_plan_type: Some(PhysicalPlanType::Extension(extension)) })
}

pub(super) fn decode(
    bytes: &[u8],
    inputs: &[PhysicalPlanNode],
    converter: &dyn PhysicalProtoConverterExtension,
    context: &PhysicalPlanDecodeContext<'_>,
) -> Result<ShuffleStepExec> {
    let Encoded { stage, step, schema, keys } =
        postcard::from_bytes(bytes).map_err(|error| malformed(format!("a shuffle: {error}")))?;
    if !is_valid(&step) || inputs.len() != usize::from(matches!(step, Step::Produce(_))) {
        return Err(malformed("invalid step of a shuffle").into());
    }
    let node = ShuffleStepExec::new(stage, step, &Arc::new(decode_schema(&schema)?));
    let [input] = inputs else { return Ok(node) };
    let input = converter.proto_to_execution_plan(input, context)?;
    let keys = keys.iter().map(|key| {
        let key = PhysicalExprNode::decode(&key[..]).map_err(|it| malformed(it.to_string()))?;
        converter.proto_to_physical_expr(&key, &input.schema(), context)
    });
    let keys = keys.collect::<Result<_>>()?;
    Ok(node.over(input, keys))
}

fn is_valid(step: &Step) -> bool {
    let is_count = |n: usize| (1..=SHARDS_MAX).contains(&n);
    match step {
        Step::Produce(Output { n_partitions, batch_rows, .. }) => {
            is_count(*n_partitions) && *batch_rows > 0
        }
        Step::Consume { producers, partition, n_partitions } => {
            is_count(producers.len()) && is_count(*n_partitions) && partition < n_partitions
        }
        Step::Fetch { .. } | Step::Report => true,
    }
}
