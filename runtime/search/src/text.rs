//! The matching rule of message search. Indexing, queries and highlighting all use it.
//!
//! A *term* is a part of a query between spaces. A term matches a text if the [folded](wukong_api::folding) term is a
//! substring of the folded text. For example, the term "ÊT" matches "Việt-Nam!".

use std::ops::Range;
use unicode_segmentation::UnicodeSegmentation;
use wukong_api::folding::fold_cluster;
pub use wukong_api::folding::{SEPARATOR, fold};

/// Returns the distinct folded terms of a query. No term is empty, or starts or ends with a separator.
pub fn parse_terms(query: &str) -> Vec<String> {
    let terms = query.split_whitespace().map(|term| fold(term).trim_end_matches(SEPARATOR).to_owned());
    let mut terms: Vec<String> = terms.filter(|term| !term.is_empty()).collect();
    terms.sort_unstable();
    terms.dedup();
    terms
}

/// Returns the byte ranges of `text` that match one of `terms`, sorted and merged. A range consists of whole grapheme
/// clusters, so it never separates a letter from its accent.
fn match_ranges(text: &str, terms: &[String]) -> Vec<Range<usize>> {
    if terms.is_empty() {
        return Vec::new();
    }
    // For each cluster: the offset in `folded` at which it ends, and its range in `text`.
    let mut folded = String::new();
    let mut clusters = Vec::new();
    for (start, cluster) in text.grapheme_indices(true) {
        fold_cluster(cluster, &mut folded);
        clusters.push((folded.len(), start..start + cluster.len()));
    }
    let source_of = |offset: usize| &clusters[clusters.partition_point(|(end, _)| *end <= offset)].1;
    let matches = terms.iter().flat_map(|term| folded.match_indices(term.as_str()));
    let mut ranges: Vec<_> =
        matches.map(|(at, term)| source_of(at).start..source_of(at + term.len() - 1).end).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, range| {
        let touches = next.start <= range.end;
        if touches {
            range.end = range.end.max(next.end);
        }
        touches
    });
    ranges
}

/// Escapes `text` as HTML and wraps each match of `terms` in `<mark>`. The terms must come from [`parse_terms`].
pub fn highlight(text: &str, terms: &[String]) -> String {
    let mut html = String::new();
    let mut copied_to = 0;
    for range in match_ranges(text, terms) {
        escape_html(&text[copied_to..range.start], &mut html);
        copied_to = range.end;
        html.push_str("<mark>");
        escape_html(&text[range], &mut html);
        html.push_str("</mark>");
    }
    escape_html(&text[copied_to..], &mut html);
    html
}

fn escape_html(text: &str, html: &mut String) {
    for c in text.chars() {
        match c {
            '<' => html.push_str("&lt;"),
            '>' => html.push_str("&gt;"),
            '&' => html.push_str("&amp;"),
            '"' => html.push_str("&#34;"),
            '\'' => html.push_str("&#39;"),
            _ => html.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use icu_normalizer::DecomposingNormalizerBorrowed;
    use proptest::prelude::*;

    fn nfd(text: &str) -> String {
        DecomposingNormalizerBorrowed::new_nfd().normalize(text).into_owned()
    }

    fn finds(query: &str, text: &str) -> bool {
        let terms = parse_terms(query);
        !terms.is_empty() && terms.iter().all(|term| fold(text).contains(term.as_str()))
    }

    #[test]
    fn query_finds_other_spellings_of_the_same_text() {
        for (query, text) in [
            ("maschine", "die Kaffeemaschine"),
            ("20417788", "订单ZX20417788已发货"),
            ("viet", "Việt"),
            ("Việt", "viet"),
            ("da nang", "Đà Nẵng"),
            ("lodz", "Łódź"),
            ("strasse", "STRAẞE"),
            ("istanbul isik", "İSTANBUL ışık"),
            ("οδοσ", "Οδός"),
            ("еще", "Ещё"),
            ("كتب", "كَتَـــبَ"),
            ("שלום", "שָׁלוֹם"),
            ("office", "oﬃce"),
            ("iphone15", "ｉＰｈｏｎｅ１５"),
            ("ガイド", "ｶﾞｲﾄﾞ"),
            ("회의록", "회의록.pdf"),
            ("น้ำ", "ดื่มน้ำเย็น"),
            ("किताब", "मेरी किताबें"),
            ("葛城", "葛\u{E0100}城"),
            ("kaffeemaschine", "Kaffee\u{AD}maschine"),
            ("don't", "Don’t"),
            ("2024-05-03", "am 2024/05/03."),
            ("c++", "C++20"),
            ("❤", "❤\u{FE0F}"),
            ("❤\u{FE0F}", "❤"),
            ("‼\u{FE0F}", "no‼"),
            ("#\u{FE0F}\u{20E3}", "#\u{20E3}"),
            ("👍", "👍🏽"),
            ("👩\u{200D}💻", "👩🏽\u{200D}💻"),
            ("🇳🇴", "🇪🇨🇳🇴"),
        ] {
            assert!(finds(query, text) && finds(query, &nfd(text)) && finds(&nfd(query), text), "{query} in {text}");
        }
    }

    #[test]
    fn query_does_not_find_text_with_another_meaning() {
        let flag = |region: &str| -> String {
            let tags = region.chars().filter_map(|c| char::from_u32(0xE0000 + u32::from(c)));
            ['🏴'].into_iter().chain(tags).chain(['\u{E007F}']).collect()
        };
        for (query, text) in [
            ("5月3日", "3月5日"),
            ("3.14", "14.3"),
            ("3.14", "314"),
            ("北京", "东北，京剧"),
            ("カキ", "カギ"),
            ("ｶｷ", "ｶｷﾞ"),
            ("하", "한"),
            ("ข้าว", "ขาว"),
            ("कुल", "कल"),
            ("мои", "мой"),
            ("c++", "c"),
            ("=", "≠"),
            ("🇨🇳", "🇪🇨🇳🇴"),
            (flag("gbsct").as_str(), flag("gbwls").as_str()),
            ("👩\u{200D}💻", "👩💻"),
            ("?!", "what?!"),
        ] {
            assert!(!finds(query, text) && !finds(query, &nfd(text)), "{query} in {text}");
        }
    }

    #[test]
    fn highlight_marks_the_original_characters() {
        for (query, text, html) in [
            ("resume", "re\u{301}sume\u{301}.pdf", "<mark>re\u{301}sume\u{301}</mark>.pdf"),
            ("s", "Maße", "Ma<mark>ß</mark>e"),
            ("ce", "İ oﬃce", "İ oﬃ<mark>ce</mark>"),
            ("イド", "ｶﾞｲﾄﾞ!", "ｶﾞ<mark>ｲﾄﾞ</mark>!"),
            ("👍", "a👍🏽b", "a<mark>👍🏽</mark>b"),
            ("<b> a-b", "... <b> a & b", "... <mark>&lt;b&gt;</mark> <mark>a &amp; b</mark>"),
            ("ab bc", "xabcx", "x<mark>abc</mark>x"),
        ] {
            assert_eq!(highlight(text, &parse_terms(query)), html);
        }
    }

    proptest! {
        #[test]
        fn ascii_text_is_folded_like_a_part_of_other_text(text in "([\\x00-\\x7F]|\r\n){0,12}") {
            prop_assert_eq!(fold(&text) + "京", fold(&(text + "京")));
        }

        #[test]
        fn folding_ignores_canonical_decomposition(text in "[a-zA-ZÀ-žΆ-ώЁ-ёẠ-ỹが-ぽ가-낗ก-๎क-ॡ .]{0,12}") {
            prop_assert_eq!(fold(&nfd(&text)), fold(&text));
        }

        #[test]
        fn any_part_of_a_text_is_found_and_marked(
            chars in prop::collection::vec(any::<char>(), 1..12),
            position in any::<prop::sample::Index>(),
        ) {
            let text: String = chars.into_iter().collect();
            let (start, cluster) = *position.get(&text.grapheme_indices(true).collect::<Vec<_>>());
            let terms = Vec::from_iter(fold(cluster).split_whitespace().map(str::to_owned));
            let is_marked = match_ranges(&text, &terms).iter().any(|range| range.contains(&start));
            prop_assert_eq!(is_marked, !terms.is_empty());
        }
    }
}
