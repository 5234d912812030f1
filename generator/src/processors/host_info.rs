//! Host info: one gauge per host that spans come from.

use super::{Batch, Common, Processor};
use crate::{
    dictionary::{Dictionary, EMPTY},
    labels::LabelNames,
    series::table::{Counter, Kind, Metrics, Table},
    settings::HostInfoSettings,
    spans::columns::Wanted,
};

/// The processor.
#[derive(Debug)]
pub struct HostInfo {
    /// The attributes that can name a host, most trusted first: the place in [`Wanted`], and the
    /// name.
    identifiers: Vec<(usize, String)>,
    names: LabelNames,
    table: Table,
}

impl HostInfo {
    /// Makes a processor without series.
    pub fn new(settings: &HostInfoSettings, common: &Common, wanted: &mut Wanted) -> Self {
        let identifier = |name: &String| (wanted.attribute(name), name.clone());
        let metrics = Metrics {
            counters: vec![Counter {
                name: settings.metric_name.as_str().into(),
                kind: Kind::Gauge,
            }],
            histograms: Vec::new(),
            shape: common.shape,
            common: common.labels.clone(),
        };
        Self {
            identifiers: settings.host_identifiers.iter().map(identifier).collect(),
            names: LabelNames::new(
                ["grafana_host_id", "host_source"].map(|name| common.name(name, &[])).to_vec(),
            ),
            table: Table::new(metrics, 2).without_label_limit(),
        }
    }
}

impl Processor for HostInfo {
    fn process(&mut self, batch: &mut Batch<'_>) {
        let mut last = None;
        for &place in &batch.spans.resource {
            if last.replace(place) == Some(place) {
                continue;
            }
            let resource = batch.resources.get(place);
            let host = self
                .identifiers
                .iter()
                .find(|(attribute, _)| resource.attributes[*attribute] != EMPTY);
            let Some((attribute, source)) = host else { continue };
            let mut key = [resource.attributes[*attribute], batch.texts.number(source.as_bytes())];
            self.names.unify(&mut key);
            let labels = || self.names.labels(&key, batch.texts);
            self.table.touch(&key, batch.now_unix_milli, batch.budget, labels).set(0, 1.0);
        }
    }

    fn tables(&mut self) -> Vec<&mut Table> {
        vec![&mut self.table]
    }

    fn renumber(&mut self, old: &Dictionary, new: &mut Dictionary) {
        self.table.renumber(|number| new.whole(old.text(number)));
    }
}
