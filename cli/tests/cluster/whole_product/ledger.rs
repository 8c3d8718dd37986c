//! What the test has done, and therefore what is true. A record's value is unique, and is also its keys.

use std::collections::BTreeMap;

/// A partition and an offset.
pub type Place = (u32, u64);

/// The truth about an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Stored(Place),
    /// Its record was acknowledged, and then lost with its cluster or its topic.
    Lost,
    /// No record with it was ever sent.
    Unsent,
    Void,
    /// It was voided before a loss, which may have taken the void too.
    MaybeVoid,
}

/// Whether a group still has to receive a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Need {
    #[default]
    Waiting,
    Done,
    /// The commit may not have arrived, or may have been lost.
    Unknown,
}

/// What one group has done with one record.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    pub need: Need,
    /// A member has acknowledged or dead-lettered it, or a Kafka member has read it.
    pub is_processed: bool,
}

#[derive(Debug, Default)]
pub struct Ledger {
    /// The value at each place of the current topic.
    pub log: BTreeMap<Place, String>,
    /// Each key with its truth, and a time before its first use.
    pub keys: BTreeMap<String, (Key, jiff::Timestamp)>,
    /// Every place that this topic or its sources have ever used.
    used: Vec<Place>,
    progress: BTreeMap<(&'static str, Place), Progress>,
    /// Whether the user `partner` may publish.
    pub partner_may_publish: bool,
    /// How many records of each operation the audit log must have at least.
    pub audited: BTreeMap<&'static str, usize>,
    last_value: u64,
}

impl Ledger {
    pub fn new_value(&mut self) -> String {
        self.last_value += 1;
        format!("r{}", self.last_value)
    }

    /// A new key, which counts as created now.
    pub fn new_key(&mut self) -> String {
        let key = self.new_value();
        self.keys.insert(key.clone(), (Key::Unsent, jiff::Timestamp::now()));
        key
    }

    pub fn set_key(&mut self, key: &str, truth: Key) {
        self.keys.get_mut(key).expect("a known key").0 = truth;
    }

    /// A receipt has named this place for a new record.
    pub fn stored(&mut self, place: Place, value: &str) {
        let is_before = |old: &&Place| old.0 == place.0 && old.1 >= place.1;
        assert_eq!(self.used.iter().find(is_before), None, "{value} at {place:?} is not after every earlier record");
        self.used.push(place);
        self.log.insert(place, value.to_owned());
        if self.keys.contains_key(value) {
            self.set_key(value, Key::Stored(place));
        }
    }

    pub fn progress(&mut self, group: &'static str, place: Place) -> &mut Progress {
        self.progress.entry((group, place)).or_default()
    }

    /// The places of the log whose records have this state in the group.
    pub fn places(&self, group: &'static str, need: Need) -> Vec<Place> {
        let need_of = |place: &Place| self.progress.get(&(group, *place)).map_or(Need::Waiting, |known| known.need);
        self.log.keys().filter(|place| need_of(place) == need).copied().collect()
    }

    pub fn has_consumed(&self, group: &str) -> bool {
        self.progress.iter().any(|((name, _), progress)| *name == group && progress.is_processed)
    }

    /// The cluster is lost. A recovery has kept each partition up to its end in `ends`.
    pub fn recovered(&mut self, ends: &[u64]) {
        self.lose(|(partition, offset)| offset >= ends[partition as usize]);
        // Resets are lost too, so a record that was waiting may be done again.
        self.progress.values_mut().for_each(|progress| progress.need = Need::Unknown);
        self.partner_may_publish = false;
        self.audited.clear();
    }

    pub fn recreated(&mut self) {
        self.lose(|_| true);
        self.progress.clear();
        self.used.clear();
    }

    fn lose(&mut self, is_lost: impl Fn(Place) -> bool) {
        self.log.retain(|place, _| !is_lost(*place));
        for (truth, _) in self.keys.values_mut() {
            match *truth {
                Key::Stored(place) if is_lost(place) => *truth = Key::Lost,
                Key::Void => *truth = Key::MaybeVoid,
                _ => {}
            }
        }
    }
}
