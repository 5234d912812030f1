//! Fetches the headers of neighbouring pages with one request. A query on all services reads every
//! page of a batch, and would otherwise spend half of its requests on them.

use std::{collections::BTreeMap, sync::Arc};

use futures::lock::Mutex;
use skein_base::error::Result;
use skein_catalog::segment::Section;

use super::selection::joined;
use crate::tables::{TableReader, decompressed};

/// Adjacent headers that one query reads.
#[derive(Debug)]
pub(super) struct HeaderRun {
    /// Their offsets count from the body of the batch.
    sections: Vec<Section>,
    /// By offset, the compressed headers that no page has taken yet. None before the request.
    fetched: Mutex<Option<BTreeMap<u64, Vec<u8>>>>,
}

impl HeaderRun {
    /// Returns the run of each of `headers`.
    pub(super) fn all_of(headers: &[Section]) -> Vec<Arc<Self>> {
        let mut runs = Vec::with_capacity(headers.len());
        for sections in headers.chunk_by(|a, b| a.offset.checked_add(a.bytes) == Some(b.offset)) {
            let run = Arc::new(Self { sections: sections.to_vec(), fetched: Mutex::new(None) });
            runs.extend(std::iter::repeat_n(run, sections.len()));
        }
        runs
    }
}

impl TableReader<'_> {
    /// Returns `header` of the batch whose body starts at `body`, decompressed. Adds the size of a
    /// request to `sizes`. Cost: one request for the first header of a `run`, and for any that is read again.
    pub(super) async fn page_header(
        self,
        body: u64,
        header: Section,
        run: Option<&HeaderRun>,
        sizes: &mut Vec<u64>,
    ) -> Result<Vec<u8>> {
        let mut fetch = |section: Section| {
            sizes.push(section.bytes);
            let section = Section { offset: body.saturating_add(section.offset), ..section };
            self.segments.bytes(self.tenant, self.segment, section)
        };
        let mut own = None;
        if let Some(HeaderRun { sections, fetched }) = run {
            let mut fetched = fetched.lock().await;
            if fetched.is_none() {
                let mut bytes = fetch(joined(sections)).await?;
                let split = |it: &Section| (it.offset, bytes.split_to(it.bytes as usize).to_vec());
                *fetched = Some(sections.iter().map(split).collect());
            }
            own = fetched.as_mut().and_then(|all| all.remove(&header.offset));
        }
        match own {
            Some(bytes) => decompressed(&bytes),
            None => decompressed(&fetch(header).await?),
        }
    }
}
