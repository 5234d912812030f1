//! Divides messages of gossip into small packets, and joins them again. A message names all
//! members, and some networks drop the fragments of large UDP packets.
//!
//! | packet | bytes |
//! |---|---|
//! | a whole message | the message, then [`MARK`] |
//! | a piece | [`MARK`], number of the message, position, number of pieces (a byte each), data |
//!
//! The first release of clusters knows no pieces. It ignores the mark after a message and sends
//! none itself, so it is recognised and gets whole messages.

use std::{collections::HashMap, net::SocketAddr};

/// Says that the sender can join pieces. No message of chitchat begins with these bytes.
const MARK: &[u8] = b"skein/1";
/// The most bytes of a message in one piece. With all headers, a piece is within the 1,280 bytes
/// that every network with IPv6 must carry.
const PIECE_BYTES: usize = 1200;
/// The largest packet of UDP, and the largest message of chitchat.
pub(crate) const PACKET_BYTES_MAX: usize = 65_507;
/// The most senders that are remembered. Beyond this number all are forgotten.
const SENDERS_MAX: usize = 4096;
/// The most messages that wait for further pieces. Beyond this number all are dropped.
const UNFINISHED_MAX: usize = 128;

/// The packets of one socket. If a piece is lost, its message is lost, and gossip repeats it.
#[derive(Debug, Default)]
pub(crate) struct Packets {
    /// For each sender, whether it can join pieces.
    joins_pieces: HashMap<SocketAddr, bool>,
    /// For each sender, the number of its newest message and the pieces that have arrived.
    unfinished: HashMap<SocketAddr, (u8, Vec<Vec<u8>>)>,
    /// The number of the last message that was divided.
    number: u8,
}

impl Packets {
    /// Returns the packets of a message to `to`. An unknown receiver gets both forms.
    pub(crate) fn divide(&mut self, to: SocketAddr, message: &[u8]) -> Vec<Vec<u8>> {
        let (joins, is_small) = (self.joins_pieces.get(&to).copied(), message.len() <= PIECE_BYTES);
        let mut packets = Vec::new();
        if is_small || joins != Some(true) {
            let mut whole = [message, MARK].concat();
            whole.truncate(PACKET_BYTES_MAX);
            packets.push(whole);
        }
        if !is_small && joins != Some(false) {
            self.number = self.number.wrapping_add(1);
            let count = message.len().div_ceil(PIECE_BYTES) as u8;
            for (position, piece) in (0..count).zip(message.chunks(PIECE_BYTES)) {
                packets.push([MARK, &[self.number, position, count], piece].concat());
            }
        }
        packets
    }

    /// Takes a packet. Returns its message as soon as this is complete.
    pub(crate) fn join(&mut self, from: SocketAddr, packet: &[u8]) -> Option<Vec<u8>> {
        if self.joins_pieces.len() >= SENDERS_MAX {
            self.joins_pieces.clear();
        }
        self.joins_pieces.insert(from, packet.starts_with(MARK) || packet.ends_with(MARK));
        let Some(rest) = packet.strip_prefix(MARK) else {
            return Some(packet.strip_suffix(MARK).unwrap_or(packet).to_vec());
        };
        let (&[number, position, count], piece) = rest.split_first_chunk::<3>()?;
        let count = usize::from(count);
        if piece.len() > PIECE_BYTES || count > PACKET_BYTES_MAX.div_ceil(PIECE_BYTES) {
            return None;
        }
        if self.unfinished.len() >= UNFINISHED_MAX {
            self.unfinished.clear();
        }
        let (newest, pieces) = self.unfinished.entry(from).or_default();
        if *newest != number || pieces.len() != count {
            (*newest, *pieces) = (number, vec![Vec::new(); count]);
        }
        *pieces.get_mut(usize::from(position))? = piece.to_vec();
        if pieces.iter().any(Vec::is_empty) {
            return None;
        }
        self.unfinished.remove(&from).map(|(_, pieces)| pieces.concat())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

    #[test]
    fn every_message_passes_a_network_that_drops_large_packets() {
        let (mut sender, mut receiver) = (Packets::default(), Packets::default());
        for length in [1, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES, PACKET_BYTES_MAX] {
            // The last piece of an earlier message must not get into this one.
            let earlier = sender.divide(PEER, &vec![0; 2 * PIECE_BYTES]);
            assert_eq!(receiver.join(PEER, &earlier[2]), None);
            let message: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let packets = sender.divide(PEER, &message);
            let passed = packets.iter().rev().filter(|packet| packet.len() <= 1232);
            let mut joined: Vec<_> =
                passed.filter_map(|packet| receiver.join(PEER, packet)).collect();
            // If a message is only a little larger than a piece, both forms pass.
            joined.dedup();
            assert_eq!(joined, [message]);
        }
    }

    #[test]
    fn a_known_receiver_gets_only_the_form_that_it_understands() {
        let (mut packets, message) = (Packets::default(), vec![1; 3 * PIECE_BYTES]);
        packets.join(PEER, b"no mark");
        assert_eq!(packets.divide(PEER, &message), [[&message[..], MARK].concat()]);
        packets.join(PEER, &[&b"marked"[..], MARK].concat());
        assert_eq!(packets.divide(PEER, &message).len(), 3);
    }
}
