//! The ring: finds the instance that owns a token, and those that would own it if the owner left
//! the ring.

use crate::token::Token;

/// The instances of a ring and their tokens. A ring never changes: each change of the membership
/// makes a new one.
///
/// Distributors look up an owner for every run of consecutive spans with the same trace id. To make
/// this fast, the ring has a table from the upper bits of a token to a place in the sorted tokens.
/// A look-up among a hundred instances takes some ten nanoseconds.
#[derive(Debug, Clone, Default)]
pub struct Ring {
    /// The ids of the instances, sorted, each once.
    ids: Vec<String>,
    /// The tokens, sorted, each once, with the position of their owner in `ids`.
    tokens: Vec<(Token, u32)>,
    /// For each value of the upper bits of a token: the position of the first token that has these
    /// bits or larger ones. Has one more entry for the end.
    starts: Vec<u32>,
    /// How many bits of a token are not used for `starts`.
    shift: u32,
}

impl Ring {
    /// Builds a ring from instance ids and their tokens. If two instances have the same token, it
    /// belongs to the one with the smaller id.
    pub fn new<Id: Into<String>, Tokens: IntoIterator<Item = Token>>(
        members: impl IntoIterator<Item = (Id, Tokens)>,
    ) -> Self {
        let mut members: Vec<(String, Tokens)> =
            members.into_iter().map(|(id, tokens)| (id.into(), tokens)).collect();
        members.sort_by(|a, b| a.0.cmp(&b.0));
        members.dedup_by(|a, b| a.0 == b.0);
        let mut ids = Vec::with_capacity(members.len());
        let mut tokens = Vec::new();
        for (owner, (id, own)) in (0..).zip(members) {
            ids.push(id);
            tokens.extend(own.into_iter().map(|token| (token, owner)));
        }
        tokens.sort_unstable();
        tokens.dedup_by_key(|(token, _)| *token);

        // Four entries for each token, so that most look-ups compare no token or one. With only one
        // entry for each token, look-ups take up to twice as long. The table has at most a
        // megabyte.
        let bits = (tokens.len().next_power_of_two().ilog2() + 2).min(18);
        let shift = Token::BITS - bits;
        let mut starts = Vec::with_capacity((1 << bits) + 1);
        let mut position = 0;
        for upper in 0..1_u32 << bits {
            while tokens.get(position).is_some_and(|(token, _)| token >> shift < upper) {
                position += 1;
            }
            starts.push(position as u32);
        }
        starts.push(tokens.len() as u32);
        Self { ids, tokens, starts, shift }
    }

    /// Returns the ids of the instances, sorted. The numbers that [`Self::owner`] and
    /// [`Self::order`] return are positions in this list.
    pub fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Returns true if no instance has a token.
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Returns the instance that owns `token`: the one with the first token at or above it. Above
    /// the largest token, the ring starts again. Returns None if the ring is empty.
    #[inline]
    pub fn owner(&self, token: Token) -> Option<usize> {
        self.tokens.get(self.position(token)).map(|(_, owner)| *owner as usize)
    }

    /// Returns the instance that would own `token` if the ring had only the instances that pass
    /// `is_chosen`. Returns None if none of these has a token. Cost: on average one step for each
    /// instance per chosen one.
    #[inline]
    pub fn owner_among(&self, token: Token, is_chosen: impl Fn(usize) -> bool) -> Option<usize> {
        let (before, after) = self.tokens.split_at(self.position(token));
        after.iter().chain(before).map(|(_, owner)| *owner as usize).find(|owner| is_chosen(*owner))
    }

    /// Returns each instance once, in the order in which they would own `token`: first its owner,
    /// then the instance that owns it after the owner has left the ring, and so on.
    pub fn order(&self, token: Token) -> impl Iterator<Item = usize> + '_ {
        let (before, after) = self.tokens.split_at(self.position(token));
        let mut is_returned = vec![false; self.ids.len()];
        after
            .iter()
            .chain(before)
            .map(|(_, owner)| *owner as usize)
            .filter(move |owner| !std::mem::replace(&mut is_returned[*owner], true))
            .take(self.ids.len())
    }

    /// Returns the share of all tokens that each instance owns, from 0 to 1, in the order of
    /// [`Self::ids`].
    pub fn shares(&self) -> Vec<f64> {
        let mut shares = vec![0.0; self.ids.len()];
        let Some((last, _)) = self.tokens.last() else { return shares };
        let mut previous = *last;
        for (token, owner) in &self.tokens {
            let owned = match token.wrapping_sub(previous) {
                0 => 1.0, // the only token of the ring
                distance => f64::from(distance) / 2_f64.powi(Token::BITS as i32),
            };
            shares[*owner as usize] += owned;
            previous = *token;
        }
        shares
    }

    /// Returns the position of the first token at or above `token`, or 0 if there is none.
    #[inline]
    fn position(&self, token: Token) -> usize {
        if self.tokens.is_empty() {
            return 0;
        }
        let upper = (token >> self.shift) as usize;
        let (start, end) = (self.starts[upper] as usize, self.starts[upper + 1] as usize);
        let position = start + self.tokens[start..end].partition_point(|(other, _)| *other < token);
        if position == self.tokens.len() { 0 } else { position }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::token::instance_tokens;

    fn three() -> Ring {
        Ring::new([("c", [300, 600]), ("a", [100, 400]), ("b", [200, 500])])
    }

    fn owner(ring: &Ring, token: Token) -> &str {
        &ring.ids()[ring.owner(token).unwrap()]
    }

    #[test]
    fn the_owner_has_the_first_token_at_or_above_and_the_ring_wraps() {
        let ring = three();
        for (token, expected) in [
            (0, "a"),
            (100, "a"),
            (101, "b"),
            (300, "c"),
            (301, "a"),
            (600, "c"),
            (601, "a"),
            (u32::MAX, "a"),
        ] {
            assert_eq!(owner(&ring, token), expected, "token {token}");
        }
    }

    #[test]
    fn others_stand_in_in_the_order_of_the_ring() {
        let crowded = Ring::new([("a", vec![1, 2, 3, 4]), ("b", vec![5]), ("c", vec![6])]);
        assert_eq!(crowded.order(0).collect::<Vec<_>>(), [0, 1, 2]);
        assert_eq!(crowded.order(6).collect::<Vec<_>>(), [2, 0, 1]);
    }

    #[test]
    fn an_empty_ring_has_no_owner() {
        for ring in [Ring::default(), Ring::new([("a", [])])] {
            assert!(ring.is_empty());
            assert_eq!(ring.owner(7), None);
            assert_eq!(ring.order(7).next(), None);
        }
    }

    #[test]
    fn shares_add_up() {
        assert_eq!(Ring::new([("a", [7])]).shares(), [1.0]);
        let half = Ring::new([("a", [0]), ("b", [1 << 31])]);
        assert_eq!(half.shares(), [0.5, 0.5]);
        let ring =
            Ring::new((0..5).map(|i| (format!("i{i}"), instance_tokens(&format!("i{i}"), 128))));
        assert!((ring.shares().iter().sum::<f64>() - 1.0).abs() < 1e-9);
        // A fair share of the ring is 0.2 for each of the five instances. With 128 tokens each,
        // none has less than half or more than double of that.
        assert!(
            ring.shares().iter().all(|share| (0.1..0.4).contains(share)),
            "{:?}",
            ring.shares()
        );
    }

    #[test]
    fn only_the_traces_of_who_left_move() {
        let members =
            |count| (0..count).map(|i| (format!("i{i}"), instance_tokens(&format!("i{i}"), 128)));
        let (before, after) = (Ring::new(members(5)), Ring::new(members(4)));
        for token in (0..10_000_u32).map(|step| step.wrapping_mul(429_497)) {
            let stands_in = before.order(token).find(|instance| *instance != 4).unwrap();
            assert_eq!(after.owner(token), Some(stands_in));
        }
    }

    /// Returns the same as [`Ring::order`], computed in the simplest way: without a table, over all
    /// tokens.
    fn naive_order(members: &[(String, Vec<Token>)], token: Token) -> Vec<usize> {
        let mut tokens: Vec<(u32, usize)> = Vec::new();
        for (instance, (_, own)) in members.iter().enumerate() {
            for other in own {
                if !tokens.iter().any(|(taken, _)| taken == other) {
                    tokens.push((*other, instance));
                }
            }
        }
        tokens.sort_by_key(|(other, _)| other.wrapping_sub(token));
        let mut order = Vec::new();
        for (_, instance) in tokens {
            if !order.contains(&instance) {
                order.push(instance);
            }
        }
        order
    }

    #[test]
    fn random_rings_agree_with_the_definition() {
        let seed = skein_testkit::random::seed("random_rings_agree_with_the_definition");
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..skein_testkit::effort::scaled(50) {
            // Some rings have all their tokens close together, so that they share one entry of the
            // table, and several instances pick the same token.
            let mask = if random.random_bool(0.5) { u32::MAX } else { 0xff };
            let base: Token = random.random();
            let token = |random: &mut StdRng| base.wrapping_add(random.random::<u32>() & mask);
            let members: Vec<(String, Vec<Token>)> = (0..random.random_range(0..9))
                .map(|i| {
                    let count = random.random_range(0..40);
                    (format!("i{i}"), (0..count).map(|_| token(&mut random)).collect())
                })
                .collect();
            let ring = Ring::new(members.clone());
            let ends = members.iter().flat_map(|(_, tokens)| tokens.clone());
            let near = ends.flat_map(|end| [end.wrapping_sub(1), end, end.wrapping_add(1)]);
            let anywhere: Vec<Token> = (0..20).map(|_| token(&mut random)).collect();
            for token in near.chain(anywhere).chain([0, u32::MAX]) {
                let expected = naive_order(&members, token);
                assert_eq!(ring.owner(token), expected.first().copied(), "token {token}");
                assert_eq!(ring.order(token).collect::<Vec<_>>(), expected, "token {token}");
            }
        }
    }
}
