//! Reads the repository's Markdown files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A fenced code block.
pub struct Block {
    /// `file:line`, for messages.
    pub place: String,
    pub language: String,
    pub text: String,
}

/// The links, headings and code blocks of a Markdown file.
#[derive(Default)]
pub struct Page {
    pub path: PathBuf,
    /// `file:line` and target of each link and image.
    pub links: Vec<(String, String)>,
    /// The anchors that GitHub gives its headings.
    pub anchors: BTreeSet<String>,
    pub blocks: Vec<Block>,
}

impl Page {
    pub fn read(path: &Path) -> Self {
        let source = std::fs::read_to_string(path).unwrap();
        let mut page = Self { path: path.to_owned(), ..Self::default() };
        let mut seen = BTreeMap::<String, usize>::new();
        // The text since the last heading or code block began.
        let mut text = String::new();
        let mut language = None;
        for (event, range) in Parser::new_ext(&source, Options::ENABLE_TABLES).into_offset_iter() {
            let place = || {
                format!("{}:{}", relative(path), source[..range.start].matches('\n').count() + 1)
            };
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push((place(), dest_url.into_string()));
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) => {
                    text.clear();
                    language = Some(info.split_whitespace().next().unwrap_or_default().to_owned());
                }
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::End(TagEnd::Heading(_)) => {
                    let anchor = anchor(&text);
                    let earlier = seen.entry(anchor.clone()).or_default();
                    page.anchors.insert(if *earlier == 0 {
                        anchor
                    } else {
                        format!("{anchor}-{earlier}")
                    });
                    *earlier += 1;
                }
                Event::End(TagEnd::CodeBlock) => {
                    page.blocks.extend(language.take().map(|language| Block {
                        place: place(),
                        language,
                        text: text.clone(),
                    }));
                }
                _ => {}
            }
        }
        page
    }
}

/// GitHub's rule: lower case, spaces become hyphens, other punctuation is dropped.
pub fn anchor(heading: &str) -> String {
    heading
        .to_lowercase()
        .replace(' ', "-")
        .chars()
        .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
        .collect()
}

/// Every Markdown file of the repository.
pub fn pages() -> Vec<Page> {
    let files = files(Path::new(ROOT));
    files
        .iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .map(|path| Page::read(path))
        .collect()
}

/// Every fenced code block of the repository's Markdown files.
pub fn blocks() -> Vec<Block> {
    pages().into_iter().flat_map(|page| page.blocks).collect()
}

/// The files below a directory, without hidden ones, symbolic links and build output.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type().unwrap();
        if name.starts_with('.') || name == "target" || name == "node_modules" || kind.is_symlink()
        {
            continue;
        }
        if kind.is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}

/// A path relative to the repository's root.
pub fn relative(path: &Path) -> String {
    path.strip_prefix(ROOT).unwrap().display().to_string()
}
