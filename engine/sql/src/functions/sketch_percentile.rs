//! `sketch_percentile(sketch, share)`: a percentile of the numbers in a [sketch](crate::sketch).

use std::sync::Arc;

use arrow::{
    array::{AsArray, Float64Array},
    datatypes::{DataType, Float64Type},
};
use datafusion::{
    common::{Result, exec_err, plan_err},
    logical_expr::{
        ColumnarValue, Documentation, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
    },
};

use super::percentile_sketch::{SKETCH, invalid_sketch};
use crate::{sketch::SketchReader, system::documentation};

const NAME: &str = "sketch_percentile";

/// The function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct SketchPercentile {
    signature: Signature,
    documentation: Option<Documentation>,
}

impl SketchPercentile {
    /// Creates the function.
    pub(super) fn new() -> Self {
        let signature = Signature::user_defined(Volatility::Immutable);
        Self { signature, documentation: documentation(NAME) }
    }
}

impl ScalarUDFImpl for SketchPercentile {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        use DataType::{Binary, BinaryView, Float64, LargeBinary, Null};
        match arguments {
            [Binary | LargeBinary | BinaryView | Null, share]
                if share.is_numeric() || share.is_null() =>
            {
                Ok(vec![SKETCH, Float64])
            }
            _ => plan_err!(
                "{NAME}() takes a sketch and a fraction, as in \
                 {NAME}(percentile_sketch(duration_nanos), 0.95)"
            ),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let (sketches, shares) =
            (arrays[0].as_binary::<i64>(), arrays[1].as_primitive::<Float64Type>());
        let mut reader = SketchReader::default();
        let found = sketches.iter().zip(shares).map(|(bytes, share)| match bytes.zip(share) {
            Some((bytes, share)) => percentile(&mut reader, bytes, share),
            None => Ok(None),
        });
        Ok(ColumnarValue::Array(Arc::new(found.collect::<Result<Float64Array>>()?)))
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.documentation.as_ref()
    }
}

fn percentile(reader: &mut SketchReader, bytes: &[u8], share: f64) -> Result<Option<f64>> {
    if !(0.0..=1.0).contains(&share) {
        return exec_err!("{NAME}() takes a fraction from 0 to 1, such as 0.95, not {share}");
    }
    reader.read(bytes).ok_or_else(invalid_sketch)?;
    Ok(reader.percentile(share))
}
