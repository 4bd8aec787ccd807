//! Reduces a name to a form that it shares with the names that look like it.

use wukong_api::folding::{SEPARATOR, fold};

/// A symbol that looks like a space.
const BRAILLE_BLANK: char = '\u{2800}';

/// Returns the skeleton (UTS #39) of `name`, without case, accents, spacing and invisible characters.
pub(super) fn skeleton(name: &str) -> String {
    let fold_skeleton = |text: &str| fold(&String::from_iter(unicode_security::skeleton(text)));
    // The two cases of a letter have different skeletons, so one pass compares the shapes and another one the letters.
    let letters = fold_skeleton(&fold_skeleton(name));
    // `I` looks like `l`, and is the capital of `i`.
    letters.replace([SEPARATOR, BRAILLE_BLANK], "").replace('i', "l")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_look_alike_share_a_skeleton() {
        let groups = [
            "Bill Moore|BiII M00re|BILL MOORE|Bill Мооrе|Bi\u{200B}ll\u{2800}Moore|Ｂill rnoore.",
            "Bill More",
            "Anna|Аnnа|Ánna",
            "李雷|李\u{3164}雷",
            "李蕾",
        ];
        let skeletons = groups.map(|names| std::collections::BTreeSet::from_iter(names.split('|').map(skeleton)));
        assert!(skeletons.iter().all(|group| group.len() == 1), "{skeletons:?}");
        assert_eq!(std::collections::BTreeSet::from(skeletons).len(), groups.len());
    }
}
