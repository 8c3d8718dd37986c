//! A block of keys in the on-disk key index. Memory holds only 24 bits of each key's hash, in index order.
//!
//! ```text
//!   key hash ─► bucket (16 keys on average) ─► 24 bits match? ─ no ─► not in this block, no disk read
//!                                                             └ yes ─► read that location (1 false positive in 10⁶)
//! ```

use quorate_proto::hash::{KeyHash, PayloadHash};
use quorate_proto::ids::{LogIndex, Offset};
use quorate_proto::internal::KeyBlock as StoredName;
use quorate_proto::key_run::{KeyItem, KeyRun};

use super::ages::{RunInfo, RunLog};
use super::table::{seeded_hash, KeyTable, Link};

/// Average number of keys per bucket.
const KEYS_PER_BUCKET: usize = 16;
/// Version of [`KeyBlock::to_bytes`].
const VERSION: u32 = 1;
const HEADER: usize = 56;
/// Bytes of an [`IndexedKey`].
const KEY_LEN: usize = 36;
const HASH_CHUNK_KEYS: usize = 1_024;
const SORT_PARTITIONS: usize = 256;

/// Identifies a block: all keys that a range of entries added. It depends only on the log, so it is the same on every
/// replica and after a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockName {
    /// The first entry of the range.
    pub from: LogIndex,
    /// The last entry of the range.
    pub through: LogIndex,
    /// The number of keys.
    pub keys: u32,
    /// The hash of the contents.
    pub id: BlockId,
}

/// Hash over all keys of a block and their ages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockId(pub u64);

/// The location of a key in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyLocation {
    /// Its block.
    pub block: BlockId,
    /// Its slot in the block.
    pub slot: u32,
}

/// A key as stored in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexedKey {
    /// The key, its payload hash and its offset.
    pub item: KeyItem,
    /// Its position within the block in the order of application.
    pub number: u32,
}

impl IndexedKey {
    /// The encoded size in bytes.
    pub const LEN: usize = KEY_LEN;

    /// Encodes the key.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; KEY_LEN] {
        let mut out = [0; KEY_LEN];
        out[..16].copy_from_slice(&self.item.key.0.to_le_bytes());
        out[16..24].copy_from_slice(&self.item.payload.0.to_le_bytes());
        out[24..32].copy_from_slice(&self.item.offset.0.to_le_bytes());
        out[32..].copy_from_slice(&self.number.to_le_bytes());
        out
    }

    /// The inverse of [`Self::to_bytes`]. `None` if the length is wrong.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; KEY_LEN] = bytes.try_into().ok()?;
        let item = KeyItem {
            key: KeyHash(u128::from_le_bytes(bytes[..16].try_into().ok()?)),
            payload: PayloadHash(read_u64(bytes, 16)?),
            offset: Offset(read_u64(bytes, 24)?),
        };
        Some(Self { item, number: u32::from_le_bytes(bytes[32..].try_into().ok()?) })
    }
}

/// The encoded keys of a block, in slot order.
#[derive(Clone, Debug, Default)]
pub struct SortedKeys(Vec<[u8; KEY_LEN]>);

impl SortedKeys {
    /// The key in a slot.
    #[must_use]
    pub fn get(&self, at: u32) -> Option<IndexedKey> {
        self.0.get(at as usize).and_then(|bytes| IndexedKey::from_bytes(bytes))
    }

    /// Each key with its slot.
    pub fn iter(&self) -> impl Iterator<Item = (u32, IndexedKey)> + '_ {
        (0..).map_while(|at| Some((at, self.get(at)?)))
    }

    /// The encoded keys in chunks of `keys` keys. The last chunk may be shorter.
    pub fn chunks(&self, keys: usize) -> impl Iterator<Item = &[u8]> {
        self.0.chunks(keys).map(|chunk| chunk.as_flattened())
    }

    /// The number of keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

fn read_u64(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

/// The in-memory summary of a block.
#[derive(Clone)]
pub struct KeyBlock {
    name: BlockName,
    seed: u64,
    /// The slot after the last key of each bucket.
    ends: Vec<u32>,
    /// 24 bits of each key's hash, by slot.
    high: Vec<u16>,
    low: Vec<u8>,
    pub(super) ages: RunLog,
}

impl std::fmt::Debug for KeyBlock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeyBlock({} keys of {}..={})", self.name.keys, self.name.from, self.name.through)
    }
}

impl KeyBlock {
    /// Sorts the keys of a table for the index. This is too slow for the thread that owns the state machine.
    #[must_use]
    pub fn from_table(table: &KeyTable) -> (Self, SortedKeys) {
        let keys = sorted(table);
        let buckets = keys.len().div_ceil(KEYS_PER_BUCKET);
        let mut block = Self {
            name: name_of(table),
            seed: table.seed,
            ends: vec![0; buckets],
            high: Vec::with_capacity(keys.len()),
            low: Vec::with_capacity(keys.len()),
            ages: table.ages.clone(),
        };
        for (location, key) in (1..).zip(&keys) {
            let hash = seeded_hash(key_of(key), table.seed);
            block.high.push((hash >> 8) as u16);
            block.low.push(hash as u8);
            block.ends[bucket(hash, buckets)] = location;
        }
        // A bucket without keys ends where the one before ends.
        for at in 1..buckets {
            block.ends[at] = block.ends[at].max(block.ends[at - 1]);
        }
        (block, SortedKeys(keys))
    }

    /// Rebuilds the block `name` from key runs, ignoring those of other entries. `None` if the runs hold different
    /// keys.
    #[must_use]
    pub fn rebuild(name: &BlockName, runs: impl IntoIterator<Item = KeyRun>, seed: u64) -> Option<(Self, SortedKeys)> {
        let mut table = KeyTable::new(seed, 0);
        let own = |run: &KeyRun| name.from <= run.index && run.index <= name.through;
        for run in runs.into_iter().filter(own) {
            table.push_run(&run);
        }
        (name_of(&table) == *name).then(|| Self::from_table(&table))
    }

    /// The block's identity.
    #[must_use]
    pub fn name(&self) -> &BlockName {
        &self.name
    }

    /// The hash seed, which is needed to rebuild the block.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The locations at which `key` may be.
    pub(super) fn candidate_locations(&self, key: KeyHash) -> impl Iterator<Item = KeyLocation> + '_ {
        let hash = seeded_hash(key, self.seed);
        let at = bucket(hash, self.ends.len());
        let from = at.checked_sub(1).map_or(0, |before| self.ends[before]) as usize;
        let to = self.ends[at] as usize;
        let (high, low) = ((hash >> 8) as u16, hash as u8);
        let same = move |at: &usize| self.high[*at] == high && self.low[*at] == low;
        (from..to).filter(same).map(|at| KeyLocation { block: self.name.id, slot: at as u32 })
    }

    /// True if `key` may be at this location. If not, data read from there does not belong to this block.
    #[must_use]
    pub fn may_hold(&self, location: KeyLocation, key: KeyHash) -> bool {
        self.candidate_locations(key).any(|own| own == location)
    }

    /// Encodes the summary. It is stored in the index and loaded at the next start.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let BlockName { from, through, keys, id } = self.name;
        let mut out = Vec::with_capacity(HEADER + self.ends.len() * 4 + self.high.len() * 3 + self.ages.bytes().len());
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&keys.to_le_bytes());
        for number in [from.0, through.0, id.0, self.seed, self.ages.bytes().len() as u64] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&[0; 8]);
        self.ends.iter().for_each(|end| out.extend_from_slice(&end.to_le_bytes()));
        self.high.iter().for_each(|high| out.extend_from_slice(&high.to_le_bytes()));
        out.extend_from_slice(&self.low);
        out.extend_from_slice(self.ages.bytes());
        let sum = hash_of(&out);
        out[HEADER - 8..HEADER].copy_from_slice(&sum.to_le_bytes());
        out
    }

    /// The inverse of [`Self::to_bytes`]. `None` if the bytes are damaged or of another version.
    #[must_use]
    pub fn from_bytes(mut bytes: Vec<u8>) -> Option<Self> {
        let sum = read_u64(&bytes, HEADER - 8)?;
        bytes[HEADER - 8..HEADER].fill(0);
        let version = u32::from_le_bytes(bytes[..4].try_into().ok()?);
        if version != VERSION || hash_of(&bytes) != sum {
            return None;
        }
        let keys = u32::from_le_bytes(bytes[4..8].try_into().ok()?);
        let name = BlockName {
            keys,
            from: LogIndex(read_u64(&bytes, 8)?),
            through: LogIndex(read_u64(&bytes, 16)?),
            id: BlockId(read_u64(&bytes, 24)?),
        };
        let (seed, ages) = (read_u64(&bytes, 32)?, usize::try_from(read_u64(&bytes, 40)?).ok()?);
        let (keys, buckets) = (keys as usize, (keys as usize).div_ceil(KEYS_PER_BUCKET));
        let (ends, rest) = bytes[HEADER..].split_at_checked(buckets * 4)?;
        let (high, rest) = rest.split_at_checked(keys * 2)?;
        let (low, rest) = rest.split_at_checked(keys)?;
        (rest.len() == ages).then(|| Self {
            name,
            seed,
            ends: ends.chunks_exact(4).map(|end| u32::from_le_bytes([end[0], end[1], end[2], end[3]])).collect(),
            high: high.chunks_exact(2).map(|high| u16::from_le_bytes([high[0], high[1]])).collect(),
            low: low.to_vec(),
            ages: RunLog::from_bytes(rest.to_vec()),
        })
    }
}

/// The keys of a table in hash order. They are first partitioned by the top bits, so that each part is sorted within
/// the CPU cache.
fn sorted(table: &KeyTable) -> Vec<[u8; KEY_LEN]> {
    let part_of = |key: KeyHash| bucket(seeded_hash(key, table.seed), SORT_PARTITIONS);
    let mut starts = [0_usize; SORT_PARTITIONS + 1];
    table.items().for_each(|item| starts[part_of(item.key) + 1] += 1);
    for part in 1..starts.len() {
        starts[part] += starts[part - 1];
    }
    let mut keys = vec![[0; KEY_LEN]; starts[SORT_PARTITIONS]];
    for (number, item) in (0..).zip(table.items()) {
        let next = &mut starts[part_of(item.key)];
        keys[*next] = IndexedKey { item: *item, number }.to_bytes();
        *next += 1;
    }
    // Each start now points to the end of its part.
    let mut from = 0;
    for end in &starts[..SORT_PARTITIONS] {
        sort_part(&mut keys[from..*end], table.seed);
        from = *end;
    }
    keys
}

/// A stable bucket sort (Cormen et al., *Introduction to Algorithms*, 8.4). Hashes are uniform, so counting by their
/// next bits leaves few keys to compare.
fn sort_part(keys: &mut [[u8; KEY_LEN]], seed: u64) {
    let slots = 4 * keys.len();
    let slot_of = |hash: u64| bucket(hash.wrapping_mul(SORT_PARTITIONS as u64), slots);
    let hashes: Vec<u64> = keys.iter().map(|key| seeded_hash(key_of(key), seed)).collect();
    let mut starts = vec![0_u32; slots];
    hashes.iter().for_each(|hash| starts[slot_of(*hash)] += 1);
    let mut before = 0;
    starts.iter_mut().for_each(|count| before += std::mem::replace(count, before));
    let mut order = vec![(0, 0); keys.len()];
    for (at, hash) in hashes.into_iter().enumerate() {
        let next = &mut starts[slot_of(hash)];
        order[*next as usize] = (hash, at);
        *next += 1;
    }
    for mut at in 1..order.len() {
        while at > 0 && order[at - 1].0 > order[at].0 {
            order.swap(at - 1, at);
            at -= 1;
        }
    }
    let unsorted = keys.to_vec();
    keys.iter_mut().zip(order).for_each(|(key, (_, at))| *key = unsorted[at]);
}

fn key_of(stored: &[u8; KEY_LEN]) -> KeyHash {
    KeyHash(u128::from_le_bytes(*stored.first_chunk().expect("a key is longer than its hash")))
}

/// Buckets follow the order of the hashes.
fn bucket(hash: u64, buckets: usize) -> usize {
    ((u128::from(hash) * buckets as u128) >> 64) as usize
}

fn name_of(table: &KeyTable) -> BlockName {
    let mut hasher = blake3::Hasher::new();
    hasher.update(table.ages.bytes());
    // Hash in large chunks, which is several times faster.
    let mut chunk = Vec::with_capacity(HASH_CHUNK_KEYS * KEY_LEN);
    for (count, item) in (1..).zip(table.items()) {
        chunk.extend_from_slice(&IndexedKey { item: *item, number: 0 }.to_bytes());
        if count % HASH_CHUNK_KEYS == 0 {
            hasher.update(&chunk);
            chunk.clear();
        }
    }
    hasher.update(&chunk);
    BlockName {
        from: table.from,
        through: table.through,
        keys: table.count(),
        id: BlockId(first_u64(&hasher.finalize())),
    }
}

fn hash_of(bytes: &[u8]) -> u64 {
    first_u64(&blake3::hash(bytes))
}

fn first_u64(hash: &blake3::Hash) -> u64 {
    read_u64(hash.as_bytes(), 0).expect("a hash has 32 bytes")
}

impl KeyTable {
    /// Adds the keys of a stored run for sorting, without hash chains.
    pub(super) fn push_run(&mut self, run: &KeyRun) {
        run.items().for_each(|item| self.insert(&item, Link::default()));
        let keys = u32::try_from(run.count()).expect("a run's key count fits in its integer type");
        self.close_run(RunInfo { index: run.index, log_time: run.log_time, keys });
    }
}

impl From<&BlockName> for StoredName {
    fn from(name: &BlockName) -> Self {
        Self { from: name.from.0, through: name.through.0, keys: name.keys, id: name.id.0 }
    }
}

impl From<&StoredName> for BlockName {
    fn from(name: &StoredName) -> Self {
        let (from, through) = (LogIndex(name.from), LogIndex(name.through));
        Self { from, through, keys: name.keys, id: BlockId(name.id) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rebuilt block must have the same slots as the original, whichever version built it.
    #[test]
    fn keys_are_sorted_by_hash_and_duplicates_by_apply_order() {
        for count in [0, 1, 300, 50_000] {
            let mut table = KeyTable::new(7, 0);
            for number in 0..count {
                let key = KeyHash(u128::from(number % 40_000) + 1);
                table.insert(&KeyItem { key, payload: PayloadHash(1), offset: Offset(number) }, Link::default());
            }
            let mut expected: Vec<_> =
                (0..).zip(table.items()).map(|(number, &item)| IndexedKey { item, number }).collect();
            expected.sort_by_key(|key| seeded_hash(key.item.key, 7));
            assert!(sorted(&table).into_iter().eq(expected.iter().map(IndexedKey::to_bytes)), "{count}");
        }
    }
}
