//! `CONTRIBUTING.md` must list exactly the environment variables that the repository uses.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use regex::Regex;

/// A constant of the snapshot format, whose name only looks like that of a variable.
const CONSTANT: &str = "THALWEG_SECTION_MAGIC";

fn names_in(text: &str) -> BTreeSet<String> {
    let is_name = Regex::new("THALWEG_[A-Z][A-Z_]*").unwrap();
    is_name.find_iter(text).map(|name| name.as_str().to_owned()).filter(|name| name != CONSTANT).collect()
}

/// Returns the lines that name a variable, from the code and the scripts below `path`.
fn lines_below(path: &Path) -> String {
    if ["target", "corpus", "fixtures", "node_modules"].iter().any(|name| path.ends_with(name)) {
        return String::new();
    }
    if let Ok(entries) = fs::read_dir(path) {
        return entries.map(|entry| lines_below(&entry.unwrap().path())).collect();
    }
    let is_page = path.extension().is_some_and(|extension| extension == "md");
    let text = if is_page { String::new() } else { String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned() };
    text.split_inclusive('\n').filter(|line| line.contains("THALWEG_")).collect()
}

#[test]
fn contributing_lists_every_variable() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("CONTRIBUTING.md")).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Variables")).unwrap();
    let used = [".ci", "benches", "cli", "fuzz", "src", "tests"].map(|folder| lines_below(&root.join(folder)));
    assert_eq!(names_in(section), names_in(&used.join("\n")));
}
