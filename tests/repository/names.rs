//! Checks that each task has one documented call, and that the typed clients have it too.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

fn files_in(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)) {
        Ok(entries) => entries.flat_map(|entry| files_in(&entry.unwrap().path())).collect(),
        Err(_) => vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(path)],
    }
}

/// Returns the signatures of the methods of `type_name` in `folder` that rustdoc shows, by name.
fn documented_methods(folder: &str, type_name: &str) -> BTreeMap<String, String> {
    let block = Regex::new(&format!(r"(?ms)^impl(?:<[^>]*>)? {type_name}(?:<[^>]*>)? \{{$(.*?)^\}}")).unwrap();
    let method = Regex::new(r"(#\[doc\(hidden\)\]\s*)?pub (?:async )?fn (\w+)([^{]*)").unwrap();
    let mut methods = BTreeMap::new();
    for text in files_in(Path::new(folder)).iter().map(|path| fs::read_to_string(path).unwrap()) {
        for body in block.captures_iter(&text) {
            let shown = method.captures_iter(&body[1]).filter(|found| found.get(1).is_none());
            methods.extend(shown.map(|found| (found[2].to_owned(), found[3].to_owned())));
        }
    }
    methods
}

/// The other calls reach the plain client through `Deref`. One that moves it, or that takes or returns bytes, cannot.
#[test]
fn typed_clients_have_every_call_of_the_plain_ones() {
    let needs_own_form =
        Regex::new(r"\((mut )?self\b|ProducerRecord|ConsumerRecords|AsRef<\[u8\]>|Delivery\b").unwrap();
    for (folder, name, count) in
        [("src/producer", "Producer", 4), ("src/consumer", "Consumer", 7), ("src/queue", "Queue", 9)]
    {
        let (plain, typed) = (documented_methods(folder, name), documented_methods("src/typed", name));
        let needed: Vec<_> = plain.iter().filter(|(_, signature)| needs_own_form.is_match(signature)).collect();
        let missing: Vec<_> =
            needed.iter().filter(|(method, _)| *method != "json" && !typed.contains_key(*method)).collect();
        assert!(count <= needed.len() && missing.is_empty(), "typed::{name} lacks {missing:?} of {}", needed.len());
    }
    let [plain, typed] = ["src/consumer", "src/typed"].map(|folder| documented_methods(folder, "ConsumerRecords"));
    assert!(plain.contains_key("next_offsets") && plain.keys().all(|method| typed.contains_key(method)));
}

#[test]
fn manual_and_examples_use_only_the_preferred_names() {
    let older = Regex::new(concat!(
        r"\b(push_with_key|push_after|push_at|first_retry_after|time_for_a_job|holds_records|recovery_report|CheckpointReport)\b",
        r"|[.:](tries|patience|checkpoint|schedule)\(|Broker::checkpoint|Producer::schedule\b|Queue::push\b|\.push\(.+\)\?\.(wait|await)",
    ))
    .unwrap();
    assert!(older.is_match("mails.push(to)?.wait()?") && !older.is_match("mails.job(to).push().wait()?"));
    let files =
        ["README.md", "src/manual", "examples", "cli/examples"].iter().flat_map(|path| files_in(Path::new(path)));
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "md" || extension == "rs")) {
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(older.find(&text).map(|found| found.as_str()), None, "in {}", path.display());
    }
}
