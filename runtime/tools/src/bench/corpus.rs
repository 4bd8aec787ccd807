//! Made-up chat for the workload `search`, the same in every run: half of the messages in Latin letters and half in Chinese
//! characters, with words as frequent as Zipf's law says. It knows which messages have each word.

/// Words of each script.
pub const VOCABULARY_SIZE: usize = 50_000;
/// Words of a message: at least, and at most.
const MESSAGE_WORDS: (usize, usize) = (3, 17);
/// Chinese words have one of so many first characters, and one of as many others and one.
const CHINESE_CHAR_COUNT: usize = 1_500;

/// A word: its script, and its place in that by frequency.
#[derive(Clone, Copy, Debug)]
pub struct Word {
    pub chinese: bool,
    pub rank: usize,
}

impl Word {
    /// No word begins another, or is found across two neighbours.
    pub fn text(self) -> String {
        if self.chinese {
            let offsets = [self.rank % CHINESE_CHAR_COUNT, CHINESE_CHAR_COUNT + self.rank % (CHINESE_CHAR_COUNT + 1)];
            return offsets.into_iter().filter_map(|offset| char::from_u32(0x4E00 + offset as u32)).collect();
        }
        let syllable = |n: usize| [b"bdfghklmnprstvwz"[n % 16], b"aeiou"[n / 16 % 5]];
        [self.rank, self.rank / 80, self.rank / 6_400].into_iter().flat_map(syllable).map(char::from).collect()
    }

    fn index(self) -> usize {
        2 * self.rank + usize::from(self.chinese)
    }
}

/// See the module.
pub struct Corpus {
    seed: u64,
    /// By word, the messages that have it, ascending.
    postings: Vec<Vec<usize>>,
    /// By message.
    groups: Vec<usize>,
}

impl Default for Corpus {
    fn default() -> Self {
        Self { seed: 1, postings: vec![Vec::new(); 2 * VOCABULARY_SIZE], groups: Vec::new() }
    }
}

impl Corpus {
    fn random_fraction(&mut self) -> f64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.seed >> 32) as f64 / (1_u64 << 32) as f64
    }

    /// A number below `end`.
    pub fn random_below(&mut self, end: usize) -> usize {
        (self.random_fraction() * end as f64) as usize
    }

    /// The group and the text of the next message.
    pub fn next_message(&mut self, groups: usize) -> (usize, String) {
        let (no, group, chinese) = (self.groups.len(), self.random_below(groups), self.random_below(2) == 1);
        self.groups.push(group);
        let mut words = Vec::new();
        for _ in 0..MESSAGE_WORDS.0 + self.random_below(MESSAGE_WORDS.1 - MESSAGE_WORDS.0 + 1) {
            let word = Word { chinese, rank: (VOCABULARY_SIZE as f64).powf(self.random_fraction()) as usize - 1 };
            let postings = &mut self.postings[word.index()];
            if postings.last() != Some(&no) {
                postings.push(no);
            }
            words.push(word.text());
        }
        (group, words.join(if chinese { "" } else { " " }))
    }

    /// The messages of the first so many groups that have both words, newest first.
    pub fn matches(&self, [first, second]: [Word; 2], groups: usize) -> impl Iterator<Item = usize> {
        let is_match =
            move |no: &usize| self.groups[*no] < groups && self.postings[second.index()].binary_search(no).is_ok();
        self.postings[first.index()].iter().rev().copied().filter(is_match)
    }
}
