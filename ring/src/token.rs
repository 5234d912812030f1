//! Tokens: positions on a ring of 2^32 positions. They decide which ingester owns a trace, see
//! [`ring`](crate::ring).

/// A position on the ring.
pub type Token = u32;

const FNV_OFFSET: u32 = 2_166_136_261;
const FNV_PRIME: u32 = 16_777_619;

/// Returns the token of a trace: FNV-1 with 32 bits over the tenant id and the trace id. Tempo
/// computes the same token, so both rings can be compared.
pub fn trace_token(tenant: &str, trace_id: &[u8; 16]) -> Token {
    fnv1(fnv1(FNV_OFFSET, tenant.as_bytes()), trace_id)
}

/// Returns `count` tokens for the instance `id`, sorted and unique. The same id always gives the
/// same tokens. So an instance that has lost its disk returns to its old positions.
pub fn instance_tokens(id: &str, count: usize) -> Vec<Token> {
    let mut state = seed_of(id);
    let mut tokens = std::collections::BTreeSet::new();
    while tokens.len() < count {
        tokens.insert((split_mix(&mut state) >> 32) as Token);
    }
    tokens.into_iter().collect()
}

/// Returns how much a tenant prefers an instance, see [`shard`](crate::shard). All versions must
/// compute the same weights, or their distributors would choose different ingesters.
pub(crate) fn weight(tenant: &str, instance: &str) -> u64 {
    split_mix(&mut (split_mix(&mut seed_of(tenant)) ^ seed_of(instance)))
}

/// Returns FNV-1a with 64 bits.
fn seed_of(id: &str) -> u64 {
    id.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn fnv1(hash: u32, bytes: &[u8]) -> u32 {
    bytes.iter().fold(hash, |hash, &byte| hash.wrapping_mul(FNV_PRIME) ^ u32::from(byte))
}

/// Returns the next pseudo-random number, and changes `state`. The same start always gives the same
/// numbers, so an instance gets the same tokens after a restart. The algorithm is SplitMix64
/// (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014).
fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test vectors are those of the FNV reference page
    /// (http://www.isthe.com/chongo/tech/comp/fnv).
    #[test]
    fn hashes_are_the_published_ones() {
        assert_eq!(fnv1(FNV_OFFSET, b""), 0x811c_9dc5);
        assert_eq!(fnv1(FNV_OFFSET, b"a"), 0x050c_5d7e);
        assert_eq!(fnv1(FNV_OFFSET, b"foobar"), 0x31f0_b262);
    }

    #[test]
    fn a_trace_token_depends_on_tenant_and_id() {
        assert_eq!(
            trace_token("t", &[7; 16]),
            fnv1(FNV_OFFSET, &[b"t".as_slice(), &[7; 16]].concat())
        );
        assert_ne!(trace_token("t", &[7; 16]), trace_token("u", &[7; 16]));
        assert_ne!(trace_token("t", &[7; 16]), trace_token("t", &[8; 16]));
    }

    #[test]
    fn instance_tokens_are_sorted_unique_and_stable() {
        let tokens = instance_tokens("ingester-0", 512);
        assert_eq!(tokens.len(), 512);
        assert!(tokens.windows(2).all(|pair| pair[0] < pair[1]));
        assert_eq!(tokens, instance_tokens("ingester-0", 512));
        assert_ne!(tokens, instance_tokens("ingester-1", 512));
    }
}
