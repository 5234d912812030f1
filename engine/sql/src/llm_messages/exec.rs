//! The second step: `LlmMessagesExec` turns the calls of each conversation into its messages.

use std::{fmt, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BooleanBuilder, Int64Builder, StringViewBuilder,
        TimestampNanosecondBuilder, UInt32Builder,
    },
    compute::{cast, take},
    datatypes::{DataType, Field, Int64Type, Schema, SchemaRef, TimestampNanosecondType},
    record_batch::RecordBatch,
};
use datafusion::{
    common::{DataFusionError, Result as DataFusionResult},
    execution::TaskContext,
    physical_expr::{LexOrdering, OrderingRequirements, PhysicalSortExpr, expressions::Column},
    physical_plan::{
        DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, InputDistributionRequirements,
        PlanProperties, SendableRecordBatchStream, execution_plan::EmissionType,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::StreamExt;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    stop,
};
use skein_plan::{memory::pool_of, node::unary_node, properties};

use super::{
    forms::hash_of,
    histories::History,
    transcript::{Call, Said, Transcript},
};
use crate::columns::{SqlType, UTC};

/// The columns of the input, in this order. It is sorted by the first three.
pub(super) const INPUT: [&str; 11] = [
    KEY,
    "start_time",
    "span_id",
    "trace_id",
    "duration_nanos",
    "status",
    HISTORY,
    "conversation_id",
    "resource.service.name",
    "model",
    "weight",
];
const SORTED_COLUMNS: usize = 3;
/// The column with the hash of the conversation id, or of the trace id for a call without one.
pub(crate) const KEY: &str = "conversation_key";
/// The column with the [`History`].
pub(crate) const HISTORY: &str = "history";

/// The columns that a message takes from its call. The first stands before its own columns.
pub(super) const OF_CALL: [&str; 7] = [
    "conversation_id",
    "trace_id",
    "span_id",
    "start_time",
    "resource.service.name",
    "model",
    "weight",
];

/// Returns the columns of `llm_messages`, given those of the calls. Errors: `Internal`.
pub(super) fn message_schema(calls: &Schema) -> Result<SchemaRef> {
    let text = SqlType::Text.data_type();
    let own = [
        Field::new("position", DataType::Int64, false),
        Field::new("time", SqlType::Time.data_type(), true),
        Field::new("role", text.clone(), false),
        Field::new("kind", text.clone(), false),
        Field::new("text", text.clone(), false),
        Field::new("tool_name", text.clone(), true),
        Field::new("tool_call_id", text, true),
        Field::new("is_output", DataType::Boolean, false),
    ];
    let mut fields = Vec::new();
    for name in OF_CALL {
        fields.push(calls.field_with_name(name)?.clone());
    }
    fields.splice(1..1, own);
    Ok(Arc::new(Schema::new(fields)))
}

/// Keeps each message of a conversation once.
///
/// **Shape**: one partition, with a batch for each batch of calls. The messages of a conversation
/// lie together, in order.
#[derive(Debug)]
pub struct LlmMessagesExec {
    input: Arc<dyn ExecutionPlan>,
    /// The columns of the whole table, and the positions of the wanted ones.
    all: SchemaRef,
    columns: Vec<usize>,
    properties: Arc<PlanProperties>,
}

impl LlmMessagesExec {
    /// Returns the node for these `columns` of `llm_messages`. Errors: `Internal` for a wrong input.
    pub fn new(input: Arc<dyn ExecutionPlan>, columns: Vec<usize>) -> Result<Self> {
        let all = message_schema(&input.schema())?;
        let properties = properties(Arc::new(all.project(&columns)?), 1, EmissionType::Incremental);
        Ok(Self { input, all, columns, properties })
    }

    /// Returns the positions of the wanted columns.
    pub fn columns(&self) -> &[usize] {
        &self.columns
    }
}

impl DisplayAs for LlmMessagesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> =
            self.columns.iter().map(|&at| self.all.field(at).name().as_str()).collect();
        write!(f, "LlmMessagesExec: columns=[{}]", names.join(", "))
    }
}

impl ExecutionPlan for LlmMessagesExec {
    unary_node!(node, input => Self::new(input, node.columns.clone())?);

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(vec![Distribution::SinglePartition])
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        let keys = INPUT[..SORTED_COLUMNS].iter().enumerate();
        let keys =
            keys.map(|(at, name)| PhysicalSortExpr::new_default(Arc::new(Column::new(name, at))));
        vec![LexOrdering::new(keys).map(OrderingRequirements::from)]
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let mut reader = Reader {
            all: self.all.clone(),
            columns: self.columns.clone(),
            key: None,
            transcript: Transcript::default(),
            position: 0,
            memory: Reservation::new("the messages of a conversation", &pool_of(&context)),
        };
        let calls = self.input.execute(partition, context)?;
        let batches = calls.map(move |calls| -> DataFusionResult<RecordBatch> {
            reader.messages_of(&calls?).map_err(DataFusionError::from)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// The state between two batches: the conversation of the last call.
struct Reader {
    all: SchemaRef,
    columns: Vec<usize>,
    key: Option<i64>,
    transcript: Transcript,
    /// The number of its messages so far.
    position: i64,
    memory: Reservation,
}

impl Reader {
    fn messages_of(&mut self, calls: &RecordBatch) -> Result<RecordBatch> {
        let keys = column(calls, KEY)?.as_primitive::<Int64Type>();
        let starts = column(calls, "start_time")?.as_primitive::<TimestampNanosecondType>();
        let durations = column(calls, "duration_nanos")?.as_primitive::<Int64Type>();
        let histories = column(calls, HISTORY)?.as_string_view();
        let traces = cast(column(calls, "trace_id")?, &DataType::Utf8View)?;
        let statuses = cast(column(calls, "status")?, &DataType::Utf8View)?;
        let row_memory = self.memory.another();
        let mut rows = Rows::default();
        for at in (0..calls.num_rows()).filter(|&at| histories.is_valid(at)) {
            stop::check()?;
            if self.key.replace(keys.value(at)) != Some(keys.value(at)) {
                self.transcript = Transcript::default();
                self.position = 0;
            }
            let start = starts.is_valid(at).then(|| starts.value(at));
            let duration = if durations.is_valid(at) { durations.value(at) } else { 0 };
            let end = start.map(|start| start.saturating_add(duration.max(0)));
            let call = Call {
                trace: hash_of(traces.as_string_view().value(at)),
                start_unix_nano: start.unwrap_or(0),
                end_unix_nano: end.unwrap_or(0),
                is_failed: statuses.as_string_view().value(at) == "error",
            };
            let history: History<'_> =
                serde_json::from_str(histories.value(at)).map_err(|error| {
                    Error::internal("decoding the messages of a call").with_source(error)
                })?;
            for said in self.transcript.add(history, call)? {
                self.position += 1;
                row_memory.grow(said.part.bytes())?;
                rows.push(at, self.position, if said.is_output { end } else { start }, &said);
            }
            self.memory.settle(self.transcript.bytes())?;
        }
        let batch = RecordBatch::try_new(self.all.clone(), rows.finish(calls)?)?;
        row_memory.attach(batch.project(&self.columns)?)
    }
}

fn column<'a>(calls: &'a RecordBatch, name: &str) -> Result<&'a ArrayRef> {
    calls.column_by_name(name).ok_or_else(|| Error::internal(format!("the calls lack {name}")))
}

/// The messages of a batch of calls.
#[derive(Default)]
struct Rows {
    calls: UInt32Builder,
    positions: Int64Builder,
    times: TimestampNanosecondBuilder,
    /// Role, kind, text, tool name and tool call id.
    texts: [StringViewBuilder; 5],
    are_outputs: BooleanBuilder,
}

impl Rows {
    fn push(&mut self, call: usize, position: i64, time: Option<i64>, said: &Said<'_>) {
        let part = said.part;
        self.calls.append_value(call as u32);
        self.positions.append_value(position);
        self.times.append_option(time);
        let texts = [
            Some(part.role.as_str()),
            Some(part.kind.name()),
            Some(part.text.as_str()),
            said.tool,
            part.id.as_deref(),
        ];
        self.texts.iter_mut().zip(texts).for_each(|(column, text)| column.append_option(text));
        self.are_outputs.append_value(said.is_output);
    }

    /// Returns the columns of [`message_schema`].
    fn finish(mut self, calls: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let mut own: Vec<ArrayRef> = vec![
            Arc::new(self.positions.finish()),
            Arc::new(self.times.finish().with_timezone(UTC)),
        ];
        own.extend(self.texts.iter_mut().map(|column| Arc::new(column.finish()) as ArrayRef));
        own.push(Arc::new(self.are_outputs.finish()));
        let rows = self.calls.finish();
        let mut columns = Vec::new();
        for name in OF_CALL {
            columns.push(take(column(calls, name)?, &rows, None)?);
        }
        columns.splice(1..1, own);
        Ok(columns)
    }
}
