//! Compares like with like. If the selected traces are of another kind of request than most others,
//! all that belongs to this kind seems special: the version of a service that only they reach, or a
//! customer tier that only they record.
//!
//! So a value must also stand out among the traces that could have it: those with an operation that
//! records its key. The same traces show where a key is absent.

use std::collections::BTreeSet;

use hashbrown::{HashMap, HashSet};

use crate::{
    ranking::{Comparison, SCORE_MIN, Traces},
    spans::{AttributeId, Key, StoredKey},
    statistics::difference_at_least,
};

/// The number of a service's name, and a key.
pub(crate) type ServiceKey = (u32, StoredKey);

/// Where one service records one key.
struct Carriers {
    example: AttributeId,
    operations: BTreeSet<usize>,
    traces: Traces,
}

pub(crate) struct Alike {
    carriers: HashMap<ServiceKey, Carriers>,
    /// The traces that could have each key.
    candidates: HashMap<ServiceKey, Traces>,
    /// The span attributes of the selected spans, and of those below them.
    own: HashSet<ServiceKey>,
    selected: usize,
    all: usize,
}

fn note(traces: &mut Traces, trace: u32) {
    if traces.last() != Some(&trace) {
        traces.push(trace);
    }
}

impl Alike {
    /// `sides` has the spans of interest of each trace. The first `selected` traces are the selected.
    pub(crate) fn new(comparison: &Comparison<'_>, sides: &[&[usize]], selected: usize) -> Self {
        let forest = comparison.forest;
        let spans = forest.spans;
        let mut carriers: HashMap<ServiceKey, Carriers> = HashMap::new();
        let mut by_operation: Vec<Traces> = vec![Vec::new(); forest.operations.len()];
        let mut own: HashSet<ServiceKey> = HashSet::new();
        for (trace, focus) in (0_u32..).zip(sides) {
            let mut below_until = 0;
            for at in forest.traces[forest.nodes[focus[0]].trace].nodes.clone() {
                let node = &forest.nodes[at];
                if (trace as usize) < selected && focus.binary_search(&at).is_ok() {
                    below_until = below_until.max(node.end);
                }
                note(&mut by_operation[node.operation], trace);
                for &id in spans.attributes_of(node.row) {
                    let is_resource = match spans.key(id) {
                        Key::Span(_) => false,
                        Key::Resource(name) if name != "service.name" => true,
                        _ => continue,
                    };
                    let key = (node.row.service, spans.stored_key(id));
                    let found = carriers.entry(key).or_insert_with(|| Carriers {
                        example: id,
                        operations: BTreeSet::new(),
                        traces: Vec::new(),
                    });
                    found.operations.insert(node.operation);
                    note(&mut found.traces, trace);
                    if at < below_until && !is_resource {
                        own.insert(key);
                    }
                }
            }
        }
        let candidates_of = |carriers: &Carriers| {
            let mut traces: Traces =
                carriers.operations.iter().flat_map(|&it| &by_operation[it]).copied().collect();
            traces.sort_unstable();
            traces.dedup();
            traces
        };
        let candidates = carriers.iter().map(|(&key, it)| (key, candidates_of(it))).collect();
        Self { carriers, candidates, own, selected, all: sides.len() }
    }

    /// Returns how many of `traces` are selected, and how many are not.
    fn split(&self, traces: &[u32]) -> (usize, usize) {
        let selected = traces.partition_point(|&trace| (trace as usize) < self.selected);
        (selected, traces.len() - selected)
    }

    /// Returns false if the kind of request alone explains that `traces` have a value of `key`.
    pub(crate) fn stands_out(&self, key: ServiceKey, traces: &[u32]) -> bool {
        let Some(candidates) = self.candidates.get(&key).filter(|it| it.len() < self.all) else {
            return true;
        };
        let (hits, other_hits) = self.split(traces);
        // The statement of the selected spans is the answer, even if no other request runs it.
        if self.own.contains(&key) && 2 * hits > self.selected {
            return true;
        }
        let (selected, others) = self.split(candidates);
        selected > 0
            && others > 0
            && difference_at_least((hits, selected), (other_hits, others)) >= SCORE_MIN
    }

    /// Returns each key with one of its attributes, and the traces that could have it but lack it.
    pub(crate) fn absences(&self) -> Vec<(ServiceKey, AttributeId, Traces)> {
        let mut absences = Vec::new();
        for (&key, carriers) in &self.carriers {
            let lacks = |trace: &u32| carriers.traces.binary_search(trace).is_err();
            let lacking: Traces = self.candidates[&key].iter().copied().filter(lacks).collect();
            if !lacking.is_empty() && self.stands_out(key, &lacking) {
                absences.push((key, carriers.example, lacking));
            }
        }
        absences
    }
}
