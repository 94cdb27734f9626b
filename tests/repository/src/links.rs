//! Checks the links of all Markdown files, and the pages that code and messages refer to.

use crate::tidy::{SourceFile, read, read_files, workspace_root};
use std::fs;

fn without_code_blocks(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

fn links(page: &str) -> Vec<String> {
    without_code_blocks(page).split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0.to_owned())).collect()
}

fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

fn link_target_exists(source_page: &str, link: &str) -> bool {
    let source_page = workspace_root().join(source_page);
    let (path, section) = link.split_once('#').unwrap_or((link, ""));
    let file = if path.is_empty() { source_page } else { source_page.with_file_name(path) };
    let has_section =
        |page: String| without_code_blocks(&page).lines().any(|line| line.starts_with('#') && anchor(line) == section);
    if section.is_empty() { file.exists() } else { fs::read_to_string(file).is_ok_and(has_section) }
}

#[test]
fn links_point_to_existing_files_and_sections() {
    let mut link_count = 0;
    let mut broken = Vec::new();
    for SourceFile { path, text: page } in read_files("", &["md"]) {
        for link in links(&page).iter().filter(|link| !link.contains("://")) {
            link_count += 1;
            broken.extend((!link_target_exists(&path, link)).then(|| format!("{path}: {link}")));
        }
    }

    assert!(link_count > 100 && broken.is_empty(), "of {link_count} links, these are broken:\n{}", broken.join("\n"));
}

#[test]
fn every_page_that_code_refers_to_exists() {
    let mut broken = Vec::new();
    for SourceFile { path, text } in read_files("", &["rs", "py", "toml", "yml", "tf"]) {
        let words = text
            .split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c))
            .map(|word| word.trim_matches(['.', '/']));
        for link in words.filter(|word| word.starts_with("docs/") && word.contains(".md")) {
            broken.extend((!link_target_exists("README.md", link)).then(|| format!("{path}: {link}")));
        }
    }

    assert!(broken.is_empty(), "these pages or sections do not exist:\n{}", broken.join("\n"));
}

#[test]
fn docs_readme_lists_every_page() {
    let listed_pages = links(&read("docs/README.md"));
    let mut unlisted_pages: Vec<_> =
        read_files("docs", &["md"]).into_iter().map(|page| page.path.replacen("docs/", "", 1)).collect();
    unlisted_pages
        .retain(|page| page != "README.md" && !page.starts_with("internals/adr/") && !listed_pages.contains(page));
    assert!(unlisted_pages.is_empty(), "docs/README.md does not link to {unlisted_pages:?}");
}
