//! Copies each example that has a `main` out of the documents, as a module of `programs.rs`.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, error::Error, fs};

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut documents: Vec<PathBuf> = vec![root.join("README.md"), root.join("src/lib.rs")];
    for path in documents.iter().chain([&root.join("src/manual")]) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    for entry in fs::read_dir(root.join("src/manual"))? {
        documents.push(entry?.path());
    }
    let (mut modules, mut table) = (String::new(), String::new());
    for path in documents {
        let page = path.file_stem().unwrap_or_default().to_string_lossy().to_lowercase();
        let text = fs::read_to_string(&path)?.replace("\n//! ", "\n").replace("\n//!", "\n");
        let blocks = text.split("\n```rust").skip(1).filter_map(|rest| rest.split_once('\n')?.1.split_once("\n```"));
        for (number, (code, _)) in blocks.filter(|(code, _)| code.contains("fn main(")).enumerate() {
            let run = "pub fn run() { main().unwrap() }";
            writeln!(modules, "mod {page}_{number} {{\n{code}\n{run}\n}}")?;
            write!(table, "(\"{page}_{number}\", {page}_{number}::run), ")?;
        }
    }
    writeln!(modules, "const PROGRAMS: &[(&str, fn())] = &[{table}];")?;
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("programs.rs"), modules)?)
}
