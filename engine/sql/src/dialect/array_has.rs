//! Keeps `array_has()` false for a list that has a null, but not the value. DataFusion simplifies the
//! call to `IN`, which is null then.

use std::sync::Arc;

use arrow::{array::Array, datatypes::DataType};
use datafusion::{
    common::{Result, ScalarValue},
    logical_expr::{
        ColumnarValue, Documentation, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
        Signature,
        simplify::{ExprSimplifyResult, SimplifyContext},
    },
};

pub(super) const NAME: &str = "array_has";

/// Replaces DataFusion's function.
pub(super) fn replace_in(functions: &mut [Arc<ScalarUDF>]) {
    for function in functions.iter_mut().filter(|function| function.name() == NAME) {
        *function = Arc::new(ScalarUDF::new_from_impl(ArrayHas(function.clone())));
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ArrayHas(Arc<ScalarUDF>);

impl ScalarUDFImpl for ArrayHas {
    fn name(&self) -> &str {
        NAME
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    /// Where `IN` means the same, it is better, because scans can use it to skip blocks.
    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        if let Some(Expr::Literal(ScalarValue::List(list), _)) = args.first()
            && let Some(items) = list.iter().flatten().next()
            && !items.is_empty()
            && items.logical_null_count() == 0
        {
            return self.0.simplify(args, context);
        }
        Ok(ExprSimplifyResult::Original(args))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.invoke_with_args(args)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.0.documentation()
    }
}
