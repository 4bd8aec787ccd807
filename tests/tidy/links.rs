//! Checks the links between documents, the documents that source files cite, and the table of contents of the book. The
//! book is the mdBook site that is built from `docs/`.

use super::tree::File;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::collections::{BTreeMap, BTreeSet};

const SUMMARY: &str = "docs/SUMMARY.md";

/// The heading anchors and link targets of one Markdown file.
#[derive(Default)]
struct Document {
    anchors: BTreeSet<String>,
    links: Vec<String>,
}

impl Document {
    fn parse(markdown: &str) -> Self {
        let mut document = Self::default();
        let mut heading: Option<String> = None;
        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    document.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
                Event::Text(text) | Event::Code(text) => heading.iter_mut().for_each(|title| title.push_str(&text)),
                Event::End(TagEnd::Heading(_)) => document.anchors.extend(heading.take().as_deref().map(anchor)),
                _ => {}
            }
        }
        document
    }
}

/// Returns the anchor that GitHub and mdBook derive from a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

/// Resolves the relative `link` in the file `source` to a path from the repository root. An empty link refers to
/// `source` itself.
fn resolve(source: &str, link: &str) -> String {
    let mut parts: Vec<&str> = source.split('/').collect();
    if !link.is_empty() {
        parts.pop();
    }
    for part in link.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Returns the paths of the form `docs/NAME.md` in `text`, each with its anchor if it has one.
fn cited_documents(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.#_-".contains(c));
    let words = words.map(|word| word.trim_end_matches('.'));
    words.filter(|word| word.starts_with("docs/") && (word.ends_with(".md") || word.contains(".md#")))
}

/// Reports each link or citation whose file or heading does not exist. A citation is a path such as `docs/NAME.md` in
/// any text file. `files` holds the text files of the repository, and `paths` lists all its files, including images.
///
/// A link from `docs/` to a file outside `docs/` is also reported, because the rendered book contains only that folder.
pub fn broken_links(files: &[File], paths: &[String]) -> Vec<String> {
    let markdown = files.iter().filter(|file| file.path.ends_with(".md"));
    let documents: BTreeMap<&str, Document> = markdown.map(|file| (&*file.path, Document::parse(&file.text))).collect();
    let exists = |target: &str, anchor: &str| match documents.get(target) {
        Some(document) => anchor.is_empty() || document.anchors.contains(anchor),
        None => paths.iter().any(|path| path == target || path.starts_with(&format!("{target}/"))),
    };
    let mut findings = Vec::new();
    for (source, document) in &documents {
        // A link with a colon is an absolute URL, which is not checked.
        for link in document.links.iter().filter(|link| !link.contains(':')) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = resolve(source, path);
            if !exists(&target, anchor) || source.starts_with("docs/") && !target.starts_with("docs/") {
                findings.push(format!("{source}: {link}"));
            }
        }
    }
    // Skip `tests/tidy/`, because its unit tests contain invented paths.
    for file in files.iter().filter(|file| !file.path.starts_with("tests/tidy/")) {
        for citation in cited_documents(&file.text) {
            let (path, anchor) = citation.split_once('#').unwrap_or((citation, ""));
            if !exists(path, anchor) {
                findings.push(format!("{}: {citation}", file.path));
            }
        }
    }
    findings
}

/// Returns the Markdown files in `docs/` that the table of contents does not list.
pub fn missing_from_summary(files: &[File]) -> Vec<String> {
    let summary = files.iter().find(|file| file.path == SUMMARY).expect("docs/SUMMARY.md exists");
    let listed: Vec<String> = Document::parse(&summary.text).links.iter().map(|link| resolve(SUMMARY, link)).collect();
    let paths = files.iter().map(|file| file.path.clone());
    paths
        .filter(|path| path.starts_with("docs/") && path.ends_with(".md") && path != SUMMARY && !listed.contains(path))
        .collect()
}

mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> File {
        File { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn missing_files_and_headings_are_reported() {
        let good = "[a](../b.md#the-run-command-v2) ![b](../x.png) [c](#own) <http://host/y> `[d](code.md)`\n# Own";
        let bad = "[a](b.md) [b](../b.md#other) [c](../../README.md)";
        let files = [
            file("README.md", "[folder](docs/guide)"),
            file("docs/b.md", "## The `run` command, v2"),
            file("docs/guide/good.md", good),
            file("docs/guide/bad.md", bad),
            file("src/lib.rs", "// See docs/b.md. Also (docs/c.md) and docs/b.md#other."),
        ];
        let paths: Vec<String> = files.iter().map(|file| file.path.clone()).chain(["docs/x.png".into()]).collect();
        let expected = [
            "docs/guide/bad.md: b.md",
            "docs/guide/bad.md: ../b.md#other",
            "docs/guide/bad.md: ../../README.md",
            "src/lib.rs: docs/c.md",
            "src/lib.rs: docs/b.md#other",
        ];
        assert_eq!(broken_links(&files, &paths), expected);
    }

    #[test]
    fn unlisted_document_is_reported() {
        let files = [file(SUMMARY, "- [A](guide/a.md)"), file("docs/guide/a.md", ""), file("docs/b.md", "")];
        assert_eq!(missing_from_summary(&files), ["docs/b.md"]);
    }
}
