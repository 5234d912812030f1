//! `without_ids(message)`: an error message with a placeholder for each id.

use std::sync::Arc;

use arrow::{
    array::{AsArray, StringArray},
    datatypes::DataType,
};
use datafusion::{
    common::Result,
    logical_expr::{
        ColumnarValue, Documentation, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
    },
};
use skein_base::messages::without_ids;

use crate::system::documentation;

const NAME: &str = "without_ids";

/// The function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct WithoutIds {
    signature: Signature,
    documentation: Option<Documentation>,
}

impl WithoutIds {
    /// Creates the function.
    pub(super) fn new() -> Self {
        let signature = Signature::exact(vec![DataType::Utf8View], Volatility::Immutable);
        Self { signature, documentation: documentation(NAME) }
    }
}

impl ScalarUDFImpl for WithoutIds {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let messages = args.args[0].to_array(args.number_rows)?;
        let messages = arrow::compute::cast(&messages, &DataType::Utf8View)?;
        let masked = messages.as_string_view().iter().map(|message| message.map(without_ids));
        Ok(ColumnarValue::Array(Arc::new(masked.collect::<StringArray>())))
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.documentation.as_ref()
    }
}
