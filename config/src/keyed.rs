//! Fills settings from a YAML value, and names the key at which that fails.

use serde::de::DeserializeOwned;
use serde_path_to_error::{Path, Segment};
use serde_yaml_ng::Value;

/// Converts `value`, which is at the key `path`. A number or a Boolean may be quoted, as templates write
/// them. Errors: `KEY: problem`.
pub(super) fn from_value<T: DeserializeOwned>(path: &str, mut value: Value) -> Result<T, String> {
    loop {
        let error = match serde_path_to_error::deserialize(value.clone()) {
            Ok(settings) => return Ok(settings),
            Err(error) => error,
        };
        // Only the type of a field tells whether its string stands for a number.
        let problem = error.inner().to_string();
        if problem.starts_with("invalid type: string")
            && let Some(wrong) = value_at(&mut value, error.path())
            && let Some(typed) = unquoted(wrong)
        {
            *wrong = typed;
            continue;
        }
        let key = key_of(path, error.path());
        let is_named = key.is_empty() || problem.starts_with(&format!("{key}: "));
        return Err(if is_named { problem } else { format!("{key}: {problem}") });
    }
}

fn value_at<'a>(root: &'a mut Value, path: &Path) -> Option<&'a mut Value> {
    path.iter().try_fold(root, |parent, segment| match segment {
        Segment::Seq { index } => parent.get_mut(*index),
        Segment::Map { key } => parent.get_mut(key.as_str()),
        Segment::Enum { .. } | Segment::Unknown => None,
    })
}

/// Returns the number or the Boolean in a string.
fn unquoted(value: &Value) -> Option<Value> {
    let typed: Value = skein_base::yaml::parse(value.as_str()?).ok()?;
    (typed.is_number() || typed.is_bool()).then_some(typed)
}

/// Returns the full key of the value at `below` in `section`.
fn key_of(section: &str, below: &Path) -> String {
    let steps = below.iter().map(|segment| match segment {
        Segment::Seq { .. } => segment.to_string(),
        _ => format!(".{segment}"),
    });
    let key = section.to_owned() + &steps.collect::<String>();
    key.trim_start_matches('.').to_owned()
}
