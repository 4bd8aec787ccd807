//! Deterministic synthetic chat messages for the `search` workload.
//!
//! Half of the messages use Latin letters and half use Chinese characters. Word frequencies follow Zipf's law.

use super::rng::Rng;

/// The number of distinct words per script (Latin or Chinese).
pub const VOCABULARY_SIZE: usize = 50_000;
/// The minimum and maximum number of words in a message.
const MESSAGE_WORDS: (usize, usize) = (3, 17);
/// The number of possible first characters of a two-character Chinese word. The second character comes from a separate
/// range with one more character. The two range sizes are coprime, so each rank gets a different pair.
const CHINESE_CHAR_COUNT: usize = 1_500;

/// A word of the synthetic vocabulary.
#[derive(Clone, Copy, Debug)]
pub struct Word {
    /// `true` for a Chinese word, `false` for a Latin one.
    pub chinese: bool,
    /// The frequency rank within the script. 0 is the most frequent word.
    pub rank: usize,
}

impl Word {
    /// Returns the spelling of the word. No word is a prefix of another word, and two adjacent words never form a third
    /// word by accident.
    pub fn text(self) -> String {
        if self.chinese {
            let offsets = [self.rank % CHINESE_CHAR_COUNT, CHINESE_CHAR_COUNT + self.rank % (CHINESE_CHAR_COUNT + 1)];
            return offsets.into_iter().filter_map(|offset| char::from_u32(0x4E00 + offset as u32)).collect();
        }
        // A Latin word is its rank written with three base-80 digits. Each digit is a syllable of one of 16 consonants
        // and one of 5 vowels.
        let syllable = |n: usize| [b"bdfghklmnprstvwz"[n % 16], b"aeiou"[n / 16 % 5]];
        [self.rank, self.rank / 80, self.rank / 6_400].into_iter().flat_map(syllable).map(char::from).collect()
    }

    fn index(self) -> usize {
        2 * self.rank + usize::from(self.chinese)
    }
}

/// A message generator that also keeps an inverted index, to compute the expected results of queries.
pub struct Corpus {
    pub rng: Rng,
    /// For each word, the numbers of the messages that contain it, in ascending order.
    postings: Vec<Vec<usize>>,
    /// The group of each message, indexed by message number.
    groups: Vec<usize>,
}

impl Default for Corpus {
    fn default() -> Self {
        Self { rng: Rng::default(), postings: vec![Vec::new(); 2 * VOCABULARY_SIZE], groups: Vec::new() }
    }
}

impl Corpus {
    /// Generates the next message. Returns its group (in `0..groups`) and its text.
    pub fn next_message(&mut self, groups: usize) -> (usize, String) {
        let no = self.groups.len();
        let group = self.rng.below(groups);
        let chinese = self.rng.below(2) == 1;
        self.groups.push(group);
        let mut words = Vec::new();
        for _ in 0..MESSAGE_WORDS.0 + self.rng.below(MESSAGE_WORDS.1 - MESSAGE_WORDS.0 + 1) {
            let word = Word { chinese, rank: self.rng.zipf(VOCABULARY_SIZE - 1) };
            let postings = &mut self.postings[word.index()];
            if postings.last() != Some(&no) {
                postings.push(no);
            }
            words.push(word.text());
        }
        (group, words.join(if chinese { "" } else { " " }))
    }

    /// Returns the numbers of the messages that contain both words and belong to one of the groups `0..groups`, newest
    /// first.
    pub fn matches(&self, [first, second]: [Word; 2], groups: usize) -> impl Iterator<Item = usize> {
        let is_match =
            move |no: &usize| self.groups[*no] < groups && self.postings[second.index()].binary_search(no).is_ok();
        self.postings[first.index()].iter().rev().copied().filter(is_match)
    }
}
