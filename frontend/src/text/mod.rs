//! Answers as plain text. The command line shows them to people, and MCP to language models.
//!
//! | module | job |
//! |---|---|
//! | [`table`] | tables, numbers and times |
//! | [`trace`] | where the time of a trace went |
//! | [`changes`] | the incidents of `/api/changes` |
//! | [`conversations`] | conversations with language models |
//! | [`differences`] | the ranking of `/api/differences` |

pub mod changes;
pub mod conversations;
pub mod differences;
pub mod table;
pub mod trace;

/// Returns the one of `names` for which `name` is probably a typing error. If there is none,
/// returns the shortest that has all words of `name`, as `http_listen_port` has those of
/// `http_port`.
pub fn closest<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let length = name.chars().count();
    let limit = (length / 3).max(2);
    let words = |text: &'a str| text.split(['.', '_', '-']);
    let mut nearest: Option<(usize, &str)> = None;
    let mut longer: Option<&str> = None;
    for known in names {
        // The distance is at least the difference of the lengths, which is much cheaper to find.
        if known.chars().count().abs_diff(length) <= limit {
            let found = (strsim::osa_distance(name, known), known);
            nearest = Some(nearest.map_or(found, |other| other.min(found)));
        }
        let has_all = name
            .split(['.', '_', '-'])
            .all(|word| !word.is_empty() && words(known).any(|other| other == word));
        if has_all && longer.is_none_or(|other| known.len() < other.len()) {
            longer = Some(known);
        }
    }
    nearest.filter(|(distance, _)| *distance <= limit).map(|(_, known)| known).or(longer)
}
