//! The resources of a tenant. Each is read once and known by its place from then on.

use std::hash::BuildHasher;

use foldhash::quality::RandomState;
use hashbrown::HashMap;
use skein_spans::otlp::wire::KeyValue;

use super::columns::Wanted;
use crate::{
    dictionary::{Dictionary, EMPTY},
    labels::{each_item, write_value},
};

/// The values of a resource that processors read.
#[derive(Debug, Default)]
pub struct Resource {
    /// `service.name`.
    pub service: u32,
    /// The text of each wanted attribute, [`EMPTY`] where it is missing.
    pub attributes: Vec<u32>,
    /// Each wanted ratio, 0 where it is missing.
    pub ratios: Vec<f64>,
}

/// The resources that were seen so far.
#[derive(Debug, Default)]
pub struct Resources {
    /// The place of each resource by the hash of its protobuf message. Messages are long, and
    /// comparing them too would take as long as all else that happens to a span. The chance that
    /// two messages in a full table have the same hash is one in ten billion.
    places: HashMap<u64, u32>,
    /// Random, so that nobody can send messages that are taken for each other.
    hasher: RandomState,
    messages: Vec<Box<[u8]>>,
    bytes: usize,
    read: Vec<Resource>,
}

/// If the messages of all resources have more bytes than this, the table is emptied. Resources that
/// occur again are then read again.
const BYTES_MAX: usize = 64 << 20;

impl Resources {
    /// Returns the place of a resource, given its message.
    #[inline]
    pub fn place(&mut self, message: &[u8], wanted: &Wanted, texts: &mut Dictionary) -> u32 {
        let hash = self.hasher.hash_one(message);
        if let Some(place) = self.places.get(&hash) {
            return *place;
        }
        let place = self.read.len() as u32;
        self.places.insert(hash, place);
        self.messages.push(message.into());
        self.bytes += message.len();
        self.read.push(Resource::read(message, wanted, texts));
        place
    }

    /// Returns the resource in `place`.
    #[inline]
    pub fn get(&self, place: u32) -> &Resource {
        &self.read[place as usize]
    }

    /// Gives every attribute of the resource in `place` to `visit`, its key and its value as text.
    pub fn each_attribute(&self, place: u32, visit: impl FnMut(&str, &str)) {
        each_attribute(&self.messages[place as usize], visit);
    }

    /// Returns the number of resources.
    pub fn len(&self) -> usize {
        self.read.len()
    }

    /// Returns true if there are none.
    pub fn is_empty(&self) -> bool {
        self.read.is_empty()
    }

    /// Returns true if the table is so large that it should be emptied.
    pub fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }
}

fn each_attribute(message: &[u8], mut visit: impl FnMut(&str, &str)) {
    let mut text = Vec::new();
    each_item(message, |pair| {
        let Ok(pair) = KeyValue::parse(pair) else { return };
        text.clear();
        write_value(&mut text, pair.value.unwrap_or_default());
        visit(&String::from_utf8_lossy(pair.key), &String::from_utf8_lossy(&text));
    });
}

impl Resource {
    fn read(message: &[u8], wanted: &Wanted, texts: &mut Dictionary) -> Self {
        let mut resource = Self {
            service: EMPTY,
            attributes: vec![EMPTY; wanted.len()],
            ratios: vec![0.0; wanted.ratios_len()],
        };
        let mut scratch = Vec::new();
        each_item(message, |pair| {
            let Some((at, text, ratio)) = wanted.read(pair, texts, &mut scratch) else { return };
            if resource.attributes[at] != EMPTY {
                return;
            }
            resource.attributes[at] = text;
            if let (Some(ratio), Some(at)) = (ratio, wanted.ratio_of(at)) {
                resource.ratios[at] = ratio;
            }
        });
        each_item(message, |pair| {
            let Ok(pair) = KeyValue::parse(pair) else { return };
            if pair.key == b"service.name" && resource.service == EMPTY {
                scratch.clear();
                write_value(&mut scratch, pair.value.unwrap_or_default());
                resource.service = texts.number(&scratch);
            }
        });
        resource
    }
}
