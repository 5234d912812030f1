//! Finds releases: versions of a service that first appear within the window.

use std::collections::BTreeMap;

use crate::{
    answers::Release,
    labels::Label,
    scan::{Period, TOGETHER_SECONDS, score_min},
    visits::Visits,
};

/// The maximum number of releases in an answer. The latest are kept.
const RELEASES_MAX: usize = 100;

/// A release is evidence for an incident that starts within this time.
const RECENT_SECONDS: f64 = 900.0;

/// Returns the releases, the latest first.
pub(crate) fn find(visits: &Visits<'_>) -> Vec<Release> {
    let forest = visits.forest;
    let entries = visits.all.iter().filter(|visit| forest.is_entry(visit.node));
    let services = forest.by_service(entries.filter_map(|visit| {
        let version = visits.label(visit.node, Label::Version)?;
        Some((visit.operation, (version, visit.node)))
    }));
    let mut releases = Vec::new();
    for (service, requests) in &services {
        let mut versions: BTreeMap<&str, (usize, f64)> = BTreeMap::new();
        for (at, &(version, _)) in requests.iter().enumerate() {
            versions.entry(version).or_insert((at, 0.0)).1 += 1.0;
        }
        for (version, (first, count)) in versions {
            // A version with little traffic may have been running unseen.
            let expected_before = first as f64 * count / (requests.len() - first) as f64;
            if expected_before >= score_min(services.len()) {
                releases.push(Release {
                    service: (*service).to_owned(),
                    version: version.to_owned(),
                    previous: requests[first - 1].0.to_owned(),
                    time: forest.nodes[requests[first].1].start() as u32,
                });
            }
        }
    }
    releases.sort_by_key(|release| std::cmp::Reverse(release.time));
    releases.truncate(RELEASES_MAX);
    releases
}

/// Returns the release of `service` shortly before a fault. A leak takes long to show, so a long
/// fault looks further back.
pub(crate) fn before<'r>(
    releases: &'r [Release],
    service: &str,
    period: &Period,
) -> Option<&'r Release> {
    let times =
        period.earliest - RECENT_SECONDS.max(period.seconds())..period.start + TOGETHER_SECONDS;
    releases.iter().find(|it| it.service == service && times.contains(&f64::from(it.time)))
}

/// Returns whether another version had replaced `release` for good well before a fault.
pub(crate) fn was_rolled_back(release: &Release, visits: &Visits<'_>, period: &Period) -> bool {
    let forest = visits.forest;
    let newest_first = visits.all.iter().rev().map(|visit| visit.node);
    newest_first
        .filter(|&it| forest.is_entry(it) && forest.service(it) == release.service)
        .take_while(|&it| visits.label(it, Label::Version) != Some(release.version.as_str()))
        .any(|it| forest.nodes[it].start() < period.earliest - TOGETHER_SECONDS)
}
