//! Converts errors to those of DataFusion and back, so that they keep their kind in a plan.

use std::sync::Arc;

use datafusion_common::DataFusionError;
use tokio::task::JoinError;

use super::Error;

impl From<Error> for DataFusionError {
    fn from(error: Error) -> Self {
        Self::External(Box::new(error))
    }
}

/// If a DataFusion error carries an error of the engine, however deep, returns that one. Any other
/// error becomes `Exhausted` if memory ran out, `Unavailable` if a task was ended because the
/// process stops, and `Internal` otherwise: here DataFusion runs plans that contain no text of a
/// user. Errors of SQL statements, which do, are classified in `sql/error.rs`.
impl From<DataFusionError> for Error {
    fn from(error: DataFusionError) -> Self {
        let error = match error {
            DataFusionError::External(inner) => match inner.downcast::<Self>() {
                Ok(own) => return *own,
                Err(inner) => DataFusionError::External(inner),
            },
            DataFusionError::Context(_, inner) => return Self::from(*inner),
            other => other,
        };
        let outermost: &(dyn std::error::Error + 'static) = &error;
        let mut causes = std::iter::successors(Some(outermost), |cause| cause.source());
        let known = causes.find_map(with_kind);
        known.unwrap_or_else(|| Self::internal("executing a plan").with_source(error))
    }
}

/// Returns a copy of an error inside a DataFusion error, if its kind is known.
fn with_kind(cause: &(dyn std::error::Error + 'static)) -> Option<Error> {
    if let Some(own) = cause.downcast_ref::<Error>() {
        return Some(Error::new(own.kind(), own.to_string()));
    }
    if failed_task(cause).is_some_and(JoinError::is_cancelled) {
        return Some(Error::unavailable("the process that ran the query is stopping"));
    }
    match cause.downcast_ref()? {
        DataFusionError::ResourcesExhausted(message) => Some(Error::exhausted(message.clone())),
        _ => None,
    }
}

/// Returns `error` as that of a task that has panicked or was cancelled, if it is one. DataFusion
/// puts it into an `Arc` if several partitions get it.
pub fn failed_task<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a JoinError> {
    error.downcast_ref().or_else(|| error.downcast_ref::<Arc<JoinError>>().map(Arc::as_ref))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn kinds_survive_any_wrapping_by_datafusion() {
        let wrappers: [fn(DataFusionError) -> DataFusionError; 5] = [
            |inner| DataFusionError::Shared(inner.into()),
            |inner| inner.context("repartitioning"),
            |inner| DataFusionError::Collection(vec![inner]),
            |inner| DataFusionError::External(inner.into()),
            |inner| arrow::error::ArrowError::ExternalError(inner.into()).into(),
        ];
        for (outer, inner) in wrappers.iter().flat_map(|outer| wrappers.map(|inner| (outer, inner)))
        {
            let wrapped = |error| Error::from(outer(inner(error)));
            let away = wrapped(Error::unavailable("worker a").into());
            assert_eq!((away.kind(), away.message()), (ErrorKind::Unavailable, "worker a"));
            let full = wrapped(DataFusionError::ResourcesExhausted("a sort".into()));
            assert_eq!((full.kind(), full.message()), (ErrorKind::Exhausted, "a sort"));
            assert_eq!(
                wrapped(DataFusionError::Internal("a bug".into())).kind(),
                ErrorKind::Internal
            );
        }
    }
}
