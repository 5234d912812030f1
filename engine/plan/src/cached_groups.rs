//! Names the row groups of a scan for the [`PartialCache`].

use skein_series::cache::{Origin, PartialCache, QueriedGroup};
use skein_source::{
    SourceRef,
    set::{ScanUnit, SourceKind, SourceSet, of_row_group},
};

/// Returns the cache of the process that reads `sources`, unless it is disabled.
pub fn cache_of(sources: &SourceSet) -> Option<&PartialCache> {
    let cache = sources.resolver().result_cache()?.downcast_ref::<PartialCache>();
    cache.filter(|it| it.is_enabled())
}

/// Returns the row group `unit` of the open `source` as a scan of `sources` reads it. Returns None if
/// its spans may still change, as live spans do, or if all its rows are excluded.
pub fn queried_group<'a>(
    sources: &SourceSet,
    unit: ScanUnit,
    source: &'a SourceRef,
) -> Option<QueriedGroup<'a>> {
    let origin = match *sources.kind(unit.source) {
        SourceKind::Block(id) => Origin::Block(id),
        SourceKind::Merged(digest) => Origin::Merged(digest?),
        SourceKind::Live => return None,
    };
    let rows = &source.row_groups()[unit.group];
    let own = |row: usize| (row - rows.first_row as usize) as u32;
    let excluded: Vec<(u32, u32)> = of_row_group(sources.excluded_rows(unit.source, source), rows)
        .iter()
        .map(|range| (own(range.start), own(range.end)))
        .collect();
    if excluded.iter().map(|(start, end)| end - start).sum::<u32>() == rows.rows {
        return None;
    }
    Some(QueriedGroup { origin, group: unit.group, rows, excluded })
}
