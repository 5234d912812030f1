//! Span counts by service, name and cell. A *folded* service is counted as a whole, under an empty name.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use hashbrown::HashMap;
use prost::Message;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_changes::CountSeries;

use super::cells::{BUCKET_BITS, Cell, Cells, OUTCOMES, cell_of, outcome_of, step_of};

/// The most operations that are counted apart. Services with ids in their span names would have millions.
const OPERATIONS_MAX: usize = 2000;
/// The limit during the scan. It is higher, since the first spans may not show which service has most names.
const INTERIM_OPERATIONS_MAX: usize = 4 * OPERATIONS_MAX;
/// The memory of an operation besides its name and cells.
const OPERATION_BYTES: usize = 128;

#[derive(Default)]
pub(super) struct Service {
    /// If it is there, `named` is empty.
    folded: Option<Cells>,
    named: HashMap<String, Cells>,
}

impl Service {
    /// Returns the cells that count the spans with this name.
    pub(super) fn operation(&mut self, name: &str) -> &mut Cells {
        match &mut self.folded {
            Some(cells) => cells,
            None => self.named.entry_ref(name).or_default(),
        }
    }

    pub(super) fn fold(&mut self) {
        let whole = self.folded.get_or_insert_default();
        whole.add_all(std::mem::take(&mut self.named).into_values());
    }

    fn operations(&self) -> impl Iterator<Item = (&str, &Cells)> {
        let named = self.named.iter().map(|(name, cells)| (name.as_str(), cells));
        named.chain(self.folded.iter().map(|cells| ("", cells)))
    }

    fn add_encoded(&mut self, step: usize, encoded: &EncodedService) {
        if encoded.is_folded {
            self.fold();
        }
        let mut name_start = 0;
        let mut cell_start = 0;
        for (&name_end, &cell_end) in encoded.name_ends.iter().zip(&encoded.cell_ends) {
            let cells = self.operation(&encoded.names[name_start..name_end as usize]);
            let own = cell_start..cell_end as usize;
            for (&outcome, &count) in encoded.outcomes[own.clone()].iter().zip(&encoded.counts[own])
            {
                cells.add(cell_of(step, false, 0) | Cell::from(outcome), count);
            }
            name_start = name_end as usize;
            cell_start = cell_end as usize;
        }
    }
}

/// The operations of a service, with their cells of the steps that are not encoded yet.
struct ServiceEncoder<'a> {
    name: &'a str,
    is_folded: bool,
    operations: Vec<(&'a str, &'a [(Cell, u64)])>,
}

impl<'a> ServiceEncoder<'a> {
    fn new(name: &'a str, service: &'a Service) -> Self {
        let operations = service.operations().map(|(name, cells)| (name, cells.counted()));
        Self { name, is_folded: service.folded.is_some(), operations: operations.collect() }
    }

    /// Overwrites `encoded` with `step`. All earlier steps must have been encoded.
    fn encode(&mut self, step: usize, encoded: &mut EncodedService) {
        encoded.clear();
        encoded.name.push_str(self.name);
        encoded.is_folded = self.is_folded;
        for operation in &mut self.operations {
            let (name, left) = *operation;
            let len = left.iter().take_while(|it| step_of(it.0) == step).count();
            if len > 0 {
                let (cells, later) = left.split_at(len);
                operation.1 = later;
                encoded.names.push_str(name);
                encoded.name_ends.push(encoded.names.len() as u32);
                encoded.outcomes.extend(cells.iter().map(|it| outcome_of(it.0)));
                encoded.counts.extend(cells.iter().map(|it| it.1));
                encoded.cell_ends.push(encoded.counts.len() as u32);
            }
        }
    }
}

/// The operations of a service as columns, so that no operation needs an allocation of its own. A step
/// in the cache is a sequence of these messages, each with its length in front.
#[derive(Message)]
struct EncodedService {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bool, tag = "2")]
    is_folded: bool,
    /// The names of the operations, concatenated.
    #[prost(string, tag = "3")]
    names: String,
    /// For each operation, the end of its name in `names`.
    #[prost(uint32, repeated, tag = "4")]
    name_ends: Vec<u32>,
    /// For each operation, the end of its cells in `outcomes` and `counts`.
    #[prost(uint32, repeated, tag = "5")]
    cell_ends: Vec<u32>,
    #[prost(bytes = "vec", tag = "6")]
    outcomes: Vec<u8>,
    #[prost(uint64, repeated, tag = "7")]
    counts: Vec<u64>,
}

pub(super) struct CountTable {
    services: BTreeMap<Arc<str>, Service>,
    /// True if services were folded for lack of memory, which may be available next time.
    pub(super) is_degraded: bool,
    operations_max: usize,
    memory: Reservation,
}

impl CountTable {
    /// Begins a table in the pool of `memory`.
    pub(super) fn new(folded: &[Arc<str>], memory: &Reservation) -> Self {
        let mut table = Self {
            services: BTreeMap::new(),
            is_degraded: false,
            operations_max: OPERATIONS_MAX,
            memory: memory.another(),
        };
        folded.iter().for_each(|name| table.service(name.clone()).fold());
        table
    }

    pub(super) fn service(&mut self, name: Arc<str>) -> &mut Service {
        self.services.entry(name).or_default()
    }

    pub(super) fn is_folded(&self, service: &str) -> bool {
        self.services.get(service).is_some_and(|it| it.folded.is_some())
    }

    pub(super) fn folded_services(&self) -> Vec<Arc<str>> {
        self.services.keys().filter(|it| self.is_folded(it)).cloned().collect()
    }

    /// Doubles the limit for a part of a window. Otherwise each part would fold other services near the
    /// limit, and the window would lose the names of all of them.
    pub(super) fn defer_folding(&mut self) {
        self.operations_max = 2 * OPERATIONS_MAX;
    }

    /// Folds the services with most operations: as few as meet the limit.
    pub(super) fn limit_operations(&mut self) {
        self.fold_to(self.operations_max);
    }

    /// Limits the operations, and counts their pending spans. After a scan, this must precede any use of
    /// the counts. Errors: `Exhausted`.
    pub(super) fn finish_scan(&mut self) -> Result<()> {
        self.limit_operations();
        for service in self.services.values_mut() {
            service.named.values_mut().chain(&mut service.folded).for_each(Cells::count_pending);
        }
        self.settle()
    }

    fn fold_to(&mut self, operations_max: usize) {
        let mut left: usize = self.services.values().map(|it| it.named.len().max(1)).sum();
        let mut services: Vec<&mut Service> = self.services.values_mut().collect();
        services.sort_by_key(|it| Reverse(it.named.len()));
        for service in services {
            if left <= operations_max || service.named.len() <= 1 {
                break;
            }
            left -= service.named.len() - 1;
            service.fold();
        }
    }

    /// Bounds and reserves the memory after spans were added. Errors: `Exhausted`.
    pub(super) fn settle(&mut self) -> Result<()> {
        self.fold_to(INTERIM_OPERATIONS_MAX);
        let operations = self.services.values().flat_map(Service::operations);
        let bytes = operations.map(|(name, cells)| OPERATION_BYTES + name.len() + cells.bytes());
        self.memory.settle(bytes.sum())
    }

    /// Returns the counts of each step from the first on, without end. Those of a step without spans are
    /// empty.
    pub(super) fn encoded_steps(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut services: Vec<ServiceEncoder<'_>> =
            self.services.iter().map(|(name, own)| ServiceEncoder::new(name, own)).collect();
        let mut encoded = EncodedService::default();
        (0_usize..).map(move |step| {
            let mut bytes: Vec<u8> = Vec::new();
            for service in &mut services {
                service.encode(step, &mut encoded);
                if !encoded.counts.is_empty() {
                    bytes.extend(encoded.encode_length_delimited_to_vec());
                }
            }
            bytes
        })
    }

    /// Adds one of the [`encoded_steps`](Self::encoded_steps) to `step`. Errors: `Internal`, `Exhausted`.
    pub(super) fn add_encoded(&mut self, step: usize, mut bytes: &[u8]) -> Result<()> {
        let mut encoded = EncodedService::default();
        while !bytes.is_empty() {
            encoded.clear();
            encoded
                .merge_length_delimited(&mut bytes)
                .map_err(|error| Error::internal("reading cached counts").with_source(error))?;
            self.service(encoded.name.as_str().into()).add_encoded(step, &encoded);
        }
        self.settle()
    }

    /// Returns series of `len` steps, and adds their size to `memory`. Errors: `Exhausted`.
    pub(super) fn into_series(self, len: usize, memory: &Reservation) -> Result<Vec<CountSeries>> {
        let mut series: Vec<CountSeries> = Vec::new();
        for (service, own) in self.services {
            for (name, cells) in own.operations() {
                let name: Arc<str> = name.into();
                let first = series.len();
                let mut places: [Option<usize>; OUTCOMES] = [None; OUTCOMES];
                for &(cell, count) in cells.counted() {
                    let outcome = outcome_of(cell);
                    let place = *places[usize::from(outcome)].get_or_insert_with(|| {
                        series.push(CountSeries {
                            service: service.clone(),
                            name: name.clone(),
                            failed: outcome >> BUCKET_BITS == 1,
                            duration_nanos_max: 1 << (outcome % (1 << BUCKET_BITS)),
                            counts: vec![0; len],
                        });
                        series.len() - 1
                    });
                    series[place].counts[step_of(cell)] = count;
                }
                // The analysis makes a copy of the counts.
                let bytes = size_of::<CountSeries>()
                    + service.len()
                    + name.len()
                    + 2 * len * size_of::<u64>();
                memory.grow((series.len() - first) * bytes)?;
            }
        }
        Ok(series)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_service_with_most_names_is_folded_and_a_cached_step_keeps_its_counts() {
        let memory = Reservation::default();
        let [mut table, mut later] = [(); 2].map(|()| CountTable::new(&[], &memory));
        table.service("pay".into()).operation("charge").add(cell_of(120, true, 63), 7);
        table.service("pay".into()).operation("prüfen").add(cell_of(120, false, 2), 3);
        table.service("pay".into()).operation("refund").add(cell_of(3, false, 1), 1);
        for id in 0..OPERATIONS_MAX {
            table
                .service("users".into())
                .operation(&id.to_string())
                .add(cell_of(120, false, 10), 2);
        }
        table.limit_operations();
        let encoded: Vec<Vec<u8>> = table.encoded_steps().take(121).collect();
        assert!(!encoded[3].is_empty() && encoded[4].is_empty());

        later.service("users".into()).operation("login").add(cell_of(1, false, 10), 5);
        later.add_encoded(0, &encoded[120]).unwrap();
        let series = later.into_series(2, &memory).unwrap();
        let found = series
            .iter()
            .map(|it| (&*it.name, it.failed, it.duration_nanos_max, it.counts.clone()));
        let mut found = Vec::from_iter(found);
        found.sort();
        assert_eq!(
            found,
            [
                ("", false, 1024, vec![4000, 5]),
                ("charge", true, 1 << 63, vec![7, 0]),
                ("prüfen", false, 4, vec![3, 0])
            ]
        );
    }
}
