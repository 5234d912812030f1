//! Messages wait longer between their producer's span and their consumer's.

use hashbrown::HashMap;

use super::{Detail, Finding, hits_per_second, named, origin};
use crate::{
    chart,
    labels::Label,
    rise::{self, LARGE_FACTOR, Rise},
    sample::Sample,
    scan::Cell,
    series::Series,
    statistics::{heaviest, median, quantile, usual},
    text::{duration, operation_condition, percent},
    visits::Visits,
};

/// Added to both sides of a ratio of waits. Queues exist to absorb short waits.
pub(crate) const WAIT_NOISE_SECONDS: f64 = 0.25;

/// A late message counts half as much as a failed request.
const SEVERITY: f64 = 0.5;

/// The wait of one message.
struct Size {
    /// The Unix second at which its consumer has started.
    time: f64,
    /// The wait divided by the usual wait.
    ratio: f64,
    /// The seconds that it has spent in its queue.
    waited: f64,
}

/// A topic and the number of one of its partitions.
type Partition<'a> = (Option<&'a str>, i64);

fn partition<'a>(visits: &Visits<'a>, node: usize) -> Option<Partition<'a>> {
    let number = visits.labels.number(visits.forest.nodes[node].row, Label::Partition)?;
    Some((visits.label(node, Label::Queue), number))
}

/// Messages that others have overtaken were not stuck, but scheduled or replayed, so their wait counts
/// only from the last prompt message. The exception is a stuck partition: most late messages are then
/// overtaken only by those of other partitions.
fn discount_overtaken<'a>(
    sizes: &mut [Size],
    partitions: impl Iterator<Item = Option<Partition<'a>>>,
    usual_seconds: f64,
) {
    let (mut last_prompt, mut by_partition) = (0.0_f64, HashMap::<Partition<'a>, f64>::new());
    let (mut stuck, mut late) = (Vec::<(usize, f64)>::new(), 0_usize);
    for (at, (size, own)) in sizes.iter_mut().zip(partitions).enumerate() {
        let waited = size.waited;
        size.waited = waited.min(size.time - last_prompt);
        if size.ratio < 2.0 {
            last_prompt = size.time;
            if let Some(own) = own {
                by_partition.insert(own, size.time);
            }
        } else {
            late += 1;
            let since = own.and_then(|it| by_partition.get(&it).copied());
            if since.is_some_and(|it| it <= size.time - waited + usual_seconds) {
                stuck.push((at, waited));
            }
        }
    }
    if 2 * stuck.len() > late {
        for (at, waited) in stuck {
            sizes[at].waited = waited;
        }
    }
}

pub(super) fn find(visits: &Visits<'_>, sample: &Sample, series: &Series<'_>) -> Vec<Finding> {
    let nodes = &visits.forest.nodes;
    let messages = series.traces.iter().filter_map(|trace| {
        // A client library may record a message when it prefetches it, and again when it is processed.
        let (first, _) = trace.iter().find_map(|visit| visit.message)?;
        let waits = trace.iter().filter_map(|visit| {
            visit.message.filter(|it| it.0 == first).map(|(_, wait)| ((visit.node, first), wait))
        });
        let is_retried = trace[0].failure.is_some();
        waits.take(if is_retried { 1 } else { 2 }).max_by(|a, b| a.1.total_cmp(&b.1))
    });
    let mut messages: Vec<((usize, usize), f64)> = messages.collect();
    messages.sort_by_key(|&((node, _), _)| nodes[node].start_unix_nano);
    let (consumers, waits): (Vec<usize>, Vec<f64>) =
        messages.iter().map(|&((node, _), wait)| (node, wait)).unzip();
    let usual = usual(waits.iter().copied()) + WAIT_NOISE_SECONDS;
    let mut sizes: Vec<Size> = (consumers.iter().zip(&waits))
        .map(|(&node, wait)| Size {
            time: nodes[node].start(),
            ratio: (wait + WAIT_NOISE_SECONDS) / usual,
            waited: *wait,
        })
        .collect();
    let partitions = messages.iter().map(|&((consumer, producer), _)| {
        partition(visits, consumer).or_else(|| partition(visits, producer))
    });
    discount_overtaken(&mut sizes, partitions, usual);

    let finding = |rise: &Rise| {
        let hits: Vec<usize> = rise.hits.iter().map(|&at| consumers[at]).collect();
        let (operation, part) = heaviest(hits.iter().map(|&node| (nodes[node].operation, 1.0)))?;
        let origin = origin(visits, operation, part);
        let before = median(rise.outside.iter().map(|&at| waits[at]));
        let after = median(rise.hits.iter().map(|&at| waits[at]));
        let (mut period, inside) = (rise.episode.period, rise.episode.inside);
        // The fault began when the first late message was due, not when it was finally processed.
        let due = |at: &usize| sizes[*at].time - sizes[*at].waited + before;
        let start = due(rise.hits.first()?).min(quantile(rise.hits.iter().map(due), 0.05));
        period.start = period.start.min(start);
        period.earliest = period.earliest.min(start);
        // The other partitions kept delivering while the hits were stuck.
        let earlier = sizes[..rise.episode.cells.start].iter().rev();
        let prompt = earlier.take_while(|it| it.time > start).filter(|it| it.ratio < 2.0).count();
        let share = inside.hits / (inside.all + prompt as f64);
        Some(Finding {
            summary: format!(
                "{} of the messages for {} wait {} instead of {}",
                percent(share),
                named(&origin),
                duration(after),
                duration(before)
            ),
            query: format!("{{ {} }}", operation_condition(&origin.service, &origin.operation)),
            origin,
            detail: Detail::Waiting,
            period,
            score: rise.episode.score,
            harm: SEVERITY * hits_per_second(visits, sample, &hits, &period),
            before,
            after,
            share,
            hits,
            series: chart::largest(
                sizes.iter().zip(&waits).map(|(it, &wait)| (it.time, wait)),
                share,
            ),
            others: rise.others().map(|at| consumers[at]).collect(),
        })
    };
    let ratios: Vec<f64> = sizes.iter().map(|size| size.ratio).collect();
    let describe = |at: usize| Cell {
        seconds: nodes[consumers[at]].seconds(),
        waited: sizes[at].waited,
        ..Cell::one(sizes[at].time, false)
    };
    let rises = rise::rises(&ratios, describe, series.peers, visits.complete_until, true, |rise| {
        rise.factor >= LARGE_FACTOR
    });
    rises.iter().filter_map(finding).collect()
}
