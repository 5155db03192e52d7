//! Build script that embeds every file in `assets`, plain and gzipped, so that adding a console file needs no
//! code change.
//!
//! The page loads the files from a directory named after the hash of all of them, so browsers can cache them
//! until one changes. The page also preloads the modules that it needs at startup; otherwise each import
//! would be discovered only after the previous one had loaded.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::Write as _;
use std::path::PathBuf;

use flate2::Compression;
use flate2::write::GzEncoder;

const INDEX_PAGE: &str = "index.html";
/// The entry point and the view that most users open first.
const ENTRY_MODULES: [&str; 2] = ["main.js", "overview.js"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=assets");
    let env_path = |name: &str| std::env::var_os(name).map(PathBuf::from).ok_or(format!("{name} is not set"));
    let (assets, out) = (env_path("CARGO_MANIFEST_DIR")?.join("assets"), env_path("OUT_DIR")?);
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(&assets)? {
        let name = entry?.file_name().into_string().map_err(|_| "asset file name is not valid UTF-8")?;
        if !name.starts_with('.') {
            files.insert(name.clone(), fs::read(assets.join(name))?);
        }
    }
    let asset_dir = hash(&files);
    let page = String::from_utf8(files.remove(INDEX_PAGE).ok_or("assets/index.html is missing")?)?;
    let modules: String = preloaded_modules(&files)
        .iter()
        .map(|name| format!("  <link rel=\"modulepreload\" href=\"console/{name}\">\n  "))
        .collect();
    let page = page
        .replace("</head>", &format!("{modules}</head>"))
        .replace("\"console/", &format!("\"console/{asset_dir}/"));
    files.insert(INDEX_PAGE.to_owned(), page.into_bytes());
    let mut table =
        format!("const FOLDER: &str = {asset_dir:?};\n\nstatic FILES: &[EmbeddedConsoleAsset] = &[\n");
    for (name, bytes) in &files {
        let (plain, gzipped) = (out.join(name), out.join(format!("{name}.gz")));
        fs::write(&plain, bytes)?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(bytes)?;
        fs::write(&gzipped, encoder.finish()?)?;
        let etag = format!("W/\"{}\"", hash(bytes));
        writeln!(
            table,
            "    EmbeddedConsoleAsset {{ name: {name:?}, tag: {etag:?}, plain: include_bytes!({plain:?}), gzipped: include_bytes!({gzipped:?}) }},"
        )?;
    }
    table.push_str("];\n");
    fs::write(out.join("console.rs"), table)?;
    Ok(())
}

fn hash(value: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Returns the entry modules and their transitive static imports. Modules loaded later with `import()` are
/// not included.
fn preloaded_modules(files: &BTreeMap<String, Vec<u8>>) -> Vec<String> {
    let mut found = ENTRY_MODULES.map(str::to_owned).to_vec();
    let mut index = 0;
    while let Some(name) = found.get(index) {
        let text = files.get(name).map(|bytes| String::from_utf8_lossy(bytes)).unwrap_or_default();
        let imported: Vec<String> = text
            .lines()
            // Skip comments, which contain type-only imports.
            .filter(|line| !line.trim_start().starts_with(['/', '*']))
            .filter_map(|line| Some(line.split_once(" from \"./")?.1.split_once('"')?.0.to_owned()))
            .collect();
        for module in imported {
            if !found.contains(&module) {
                found.push(module);
            }
        }
        index += 1;
    }
    found
}
