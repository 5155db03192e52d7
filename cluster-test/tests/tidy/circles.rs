//! Detects dependency cycles between the files of a crate. No file in a cycle can be understood or changed
//! without the others.
//!
//! A file depends on another file if it refers to an item defined there, in a `use` declaration or in a path.
//! A `pub use` only re-exports a name and is not a dependency, so each name is resolved to the file that
//! defines it. Method calls are not detected.

use std::collections::{BTreeMap, BTreeSet};

use super::tree::{Source, sources};

/// Directories in which dependency cycles are allowed.
const STILL_CIRCULAR: &[&str] = &["cluster-test/"];

/// Maximum length of a chain of re-exports that is followed when resolving a name.
const WAY_MAX: usize = 16;

#[test]
fn files_do_not_use_each_other_in_circles() {
    let sources = sources();
    let mut wrong = Vec::new();
    for root in sources.iter().filter_map(|source| source.path.strip_suffix("lib.rs")) {
        for circle in Crate::read(root, &sources).circles() {
            let is_known =
                STILL_CIRCULAR.iter().any(|folder| circle.files.iter().all(|file| file.starts_with(folder)));
            if !is_known {
                wrong.push(circle.by);
            }
        }
    }
    assert!(wrong.is_empty(), "dependency cycles between files: {wrong:#?}");
}

/// The segments of a path, starting at the crate root. The last segment may be any kind of item.
type Way = Vec<String>;

/// The imports and references of one source file.
#[derive(Default)]
struct Module {
    file: String,
    /// The path that each imported name refers to.
    names: BTreeMap<String, Way>,
    /// The paths that the file refers to.
    used: BTreeSet<Way>,
}

/// The files of a crate, keyed by module path.
struct Crate {
    modules: BTreeMap<Way, Module>,
}

/// A set of files that all depend on each other, directly or indirectly.
struct Circle {
    files: BTreeSet<String>,
    /// The dependencies within the cycle, each formatted as `from -> to: item`.
    by: Vec<String>,
}

impl Crate {
    /// Parses the files below `root`, which must end with a `/`.
    fn read(root: &str, sources: &[Source]) -> Self {
        let module = |source: &Source| {
            let way = module_way(source.path.strip_prefix(root)?);
            let module = Reader::new(&source.text, way.clone()).module(&source.path);
            Some((way, module))
        };
        Self { modules: sources.iter().filter_map(module).collect() }
    }

    /// Returns the file that defines the item at `item_path`, or `None` if the path refers to a module or
    /// leaves the crate.
    fn file_of(&self, way: &[String], left: usize) -> Option<&str> {
        let mut at = 0;
        let mut module = self.modules.get(&way[..0])?;
        while let Some(name) = way.get(at) {
            let below = self.modules.get(&way[..=at]);
            let passed_on = module.names.get(name).filter(|_| below.is_none() || at + 1 == way.len());
            if let Some(from) = passed_on {
                let on = [from.as_slice(), &way[at + 1..]].concat();
                return if left == 0 || on == way { None } else { self.file_of(&on, left - 1) };
            }
            let Some(below) = below else { return Some(&module.file) };
            module = below;
            at += 1;
        }
        None
    }

    /// Returns the dependency graph: for each file, the files that it depends on and one item that causes
    /// each dependency.
    fn uses(&self) -> BTreeMap<&str, BTreeMap<&str, String>> {
        let of = |module: &Module| {
            let mut used = BTreeMap::new();
            for way in &module.used {
                if let Some(file) = self.file_of(way, WAY_MAX).filter(|file| *file != module.file) {
                    used.entry(file).or_insert_with(|| way.join("::"));
                }
            }
            used
        };
        self.modules.values().map(|module| (module.file.as_str(), of(module))).collect()
    }

    fn circles(&self) -> Vec<Circle> {
        let uses = self.uses();
        let reach: BTreeMap<&str, BTreeSet<&str>> =
            uses.keys().map(|file| (*file, reachable(&uses, file))).collect();
        let mut seen: BTreeSet<&str> = BTreeSet::new();
        let mut circles = Vec::new();
        for (file, reached) in &reach {
            if !reached.contains(file) || seen.contains(file) {
                continue;
            }
            let files: BTreeSet<&str> =
                reached.iter().copied().filter(|other| reach[other].contains(file)).collect();
            seen.extend(&files);
            let within =
                files.iter().flat_map(|from| uses[from].iter().map(move |(to, name)| (from, to, name)));
            let by = within.filter(|(_, to, _)| files.contains(*to));
            circles.push(Circle {
                by: by.map(|(from, to, name)| format!("{from} -> {to}: {name}")).collect(),
                files: files.into_iter().map(String::from).collect(),
            });
        }
        circles
    }
}

/// Returns all files that `from` depends on, directly or transitively.
fn reachable<'a>(uses: &BTreeMap<&'a str, BTreeMap<&'a str, String>>, from: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut open = vec![from];
    while let Some(file) = open.pop() {
        let next = uses.get(file).into_iter().flat_map(BTreeMap::keys);
        open.extend(next.copied().filter(|next| found.insert(*next)));
    }
    found
}

/// Returns the module path of a file, given its path relative to `src/`.
fn module_way(within: &str) -> Way {
    let path = within.strip_suffix(".rs").unwrap_or(within);
    let path = path.strip_suffix("/mod").unwrap_or(path);
    if path == "lib" { Way::new() } else { path.split('/').map(String::from).collect() }
}

/// Extracts the imports and referenced paths from the tokens of one file.
struct Reader<'a> {
    tokens: Vec<&'a str>,
    at: usize,
    /// The module path of the file.
    module: Way,
    /// The current brace depth. `inline_modules` holds the depths at which the enclosing inline modules were
    /// opened.
    depth: usize,
    inner: Vec<usize>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, module: Way) -> Self {
        Self { tokens: tokens(text), at: 0, module, depth: 0, inner: Vec::new() }
    }

    fn module(mut self, file: &str) -> Module {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        let mut words = BTreeSet::new();
        while let Some(token) = self.tokens.get(self.at).copied() {
            let before = self.at.checked_sub(1).and_then(|before| self.tokens.get(before)).copied();
            match token {
                "#" if self.is_next(&["#", "[", "cfg", "(", "test", ")", "]"]) => self.skip_item(),
                "use" => {
                    self.at += 1;
                    let passed_on = matches!(before, Some("pub" | ")"));
                    for (name, way) in self.tree(&[]) {
                        if !passed_on {
                            module.used.insert(way.clone());
                        }
                        module.names.insert(name, way);
                    }
                }
                "mod" if self.tokens.get(self.at + 2) == Some(&"{") => {
                    self.inner.push(self.depth);
                    self.at += 2;
                }
                "{" => {
                    self.depth += 1;
                    self.at += 1;
                }
                "}" => {
                    self.depth = self.depth.saturating_sub(1);
                    self.inner.pop_if(|depth| *depth == self.depth);
                    self.at += 1;
                }
                word if is_word(word) && !matches!(before, Some("." | "fn" | "mod")) => {
                    let path = self.path();
                    if let [word] = path.as_slice() {
                        words.insert(word.clone());
                    } else {
                        module.used.insert(self.absolute(&path));
                    }
                }
                _ => self.at += 1,
            }
        }
        // A bare identifier refers to another file only if it was imported with `use`.
        module.used.extend(words.iter().filter_map(|word| module.names.get(word)).cloned());
        module
    }

    fn is_next(&self, wanted: &[&str]) -> bool {
        self.tokens[self.at..].starts_with(wanted)
    }

    /// Skips an attribute and the item that it applies to, up to the next semicolon or the end of the item's
    /// block.
    fn skip_item(&mut self) {
        let mut open = 0_usize;
        while let Some(token) = self.tokens.get(self.at) {
            self.at += 1;
            match *token {
                "{" | "(" | "[" => open += 1,
                "}" | ")" | "]" => {
                    open = open.saturating_sub(1);
                    if open == 0 && *token == "}" {
                        return;
                    }
                }
                ";" if open == 0 => return,
                _ => {}
            }
        }
    }

    /// Parses a path as it is written in the code.
    fn path(&mut self) -> Way {
        let mut path = Way::new();
        while let Some(word) = self.tokens.get(self.at).filter(|word| is_word(word)) {
            path.push((*word).to_owned());
            self.at += 1;
            if self.tokens.get(self.at) != Some(&"::") {
                break;
            }
            self.at += 1;
        }
        path
    }

    /// Parses a `use` tree. Returns each imported name with its path from the crate root.
    fn tree(&mut self, before: &[String]) -> Vec<(String, Way)> {
        let mut way = before.to_vec();
        let mut found = Vec::new();
        while let Some(token) = self.tokens.get(self.at).copied() {
            self.at += 1;
            match token {
                "{" => loop {
                    match self.tokens.get(self.at) {
                        Some(&"}") => {
                            self.at += 1;
                            return found;
                        }
                        Some(&",") => self.at += 1,
                        Some(_) => found.extend(self.tree(&way)),
                        None => return found,
                    }
                },
                "::" => {}
                "as" => {
                    let name = self.tokens.get(self.at).copied().unwrap_or_default();
                    self.at += 1;
                    found.push((name.to_owned(), self.absolute(&way)));
                    return found;
                }
                "self" if !way.is_empty() => {}
                word if is_word(word) => way.push(word.to_owned()),
                "*" => return found,
                _ => {
                    self.at -= 1;
                    break;
                }
            }
        }
        if let Some(name) = way.last().cloned() {
            found.push((name, self.absolute(&way)));
        }
        found
    }

    /// Converts a path as written in this file to a path from the crate root.
    fn absolute(&self, path: &[String]) -> Way {
        let mut module = self.module.clone();
        let mut inner = self.inner.len();
        let mut rest = path;
        while let Some((first, after)) = rest.split_first() {
            match first.as_str() {
                "crate" => module.clear(),
                "self" => {}
                // The parent of an inline module is still in this file.
                "super" if inner > 0 => inner -= 1,
                "super" => drop(module.pop()),
                _ => break,
            }
            rest = after;
        }
        module.extend_from_slice(rest);
        module
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(|first: char| first.is_alphabetic() || first == '_')
}

/// Splits source code into identifiers, `::` and single characters, omitting comments, string literals and
/// whitespace.
fn tokens(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            _ if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            _ if rest.starts_with("::") => 2,
            '"' => string_len(rest),
            '\'' => quote_len(rest),
            _ if is_word(rest) || first.is_ascii_digit() => {
                rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len())
            }
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        let raw = matches!(token, "r" | "br").then(|| raw_string_len(after)).flatten();
        rest = &after[raw.unwrap_or(0)..];
        if raw.is_none() && !token.starts_with(['"', '\'', '/']) && !first.is_whitespace() {
            found.push(token);
        }
    }
    found
}

fn string_len(text: &str) -> usize {
    let mut escaped = false;
    let end = text.char_indices().skip(1).find(|(_, letter)| {
        let ends = *letter == '"' && !escaped;
        escaped = *letter == '\\' && !escaped;
        ends
    });
    end.map_or(text.len(), |(at, _)| at + 1)
}

/// Returns the length of a character literal, or 1 for the quote that starts a lifetime.
fn quote_len(text: &str) -> usize {
    let mut letters = text.char_indices().skip(1);
    let (first, second) = (letters.next(), letters.next());
    match (first, second) {
        (Some((_, '\\')), Some((at, _))) => text[at + 1..].find('\'').map_or(1, |end| at + end + 2),
        (_, Some((at, '\''))) => at + 1,
        _ => 1,
    }
}

/// Returns the length of the text after the `r` of a raw string literal, or `None` if it is not a raw string.
fn raw_string_len(text: &str) -> Option<usize> {
    let hashes = text.len() - text.trim_start_matches('#').len();
    let inside = text[hashes..].strip_prefix('"')?;
    let end = format!("\"{}", "#".repeat(hashes));
    Some(hashes + 1 + inside.find(&end)? + end.len())
}

#[test]
fn circles_are_seen_whatever_way_a_name_goes() {
    let circles = |files: &[(&str, &str)]| {
        let source = |(path, text): &(&str, &str)| Source { path: (*path).into(), text: (*text).into() };
        let sources: Vec<Source> = files.iter().map(source).collect();
        let circles = Crate::read("", &sources).circles().into_iter();
        circles.map(|circle| circle.files.into_iter().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
    };
    let lib = ("lib.rs", "mod a; mod b; pub use a::A; pub use b::{self, B as C};");
    let uses_a = ("b.rs", "use super::A; pub struct B(A);");
    assert_eq!(circles(&[lib, uses_a, ("a.rs", "pub struct A(Option<crate::C>);")]), ["a.rs b.rs"]);
    assert_eq!(circles(&[lib, uses_a, ("a.rs", "pub fn a() { use crate::b; b::f('\"') }")]), ["a.rs b.rs"]);
    let parent = ("a/mod.rs", "mod c; pub struct A; fn f() { c::g() }");
    assert_eq!(
        circles(&[lib, parent, ("a/c.rs", "pub fn g() -> super::A { super::A }")]),
        ["a/c.rs a/mod.rs"]
    );

    let harmless = [
        "pub struct A; // crate::C",
        "pub struct A; const TEXT: &str = r#\"a \" crate::C\"#;",
        "pub struct A; #[cfg(test)] mod tests { use crate::C; } fn f<'a>(b: &'a X) { b.C() }",
        "pub struct A; mod inner { use super::A; }",
    ];
    for text in harmless {
        assert!(circles(&[lib, uses_a, ("a.rs", text)]).is_empty(), "{text}");
    }
}
