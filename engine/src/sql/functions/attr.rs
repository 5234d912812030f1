//! `attr('key')`: any attribute. A call with a constant key is replaced by a column before the
//! statement is planned. This function only reports an error for other calls, and appears in lists
//! of functions.

use arrow::datatypes::DataType;
use datafusion::{
    common::{Result, plan_err},
    logical_expr::{
        ColumnarValue, Documentation, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
    },
};

use crate::sql::{columns::SqlType, system::documentation};

const NAME: &str = "attr";

/// The function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct AttrFunction {
    signature: Signature,
    documentation: Option<Documentation>,
}

impl AttrFunction {
    /// Creates the function.
    pub(crate) fn new() -> Self {
        Self {
            signature: Signature::exact(vec![DataType::Utf8], Volatility::Immutable),
            documentation: documentation(NAME),
        }
    }
}

impl ScalarUDFImpl for AttrFunction {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(SqlType::Text.data_type())
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        plan_err!(
            "attr() takes one key as text in single quotes, of the spans of the query's table"
        )
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.documentation.as_ref()
    }
}
