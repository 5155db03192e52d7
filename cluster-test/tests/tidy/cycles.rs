//! Detects dependency cycles between the files of a crate. No file in a cycle can be understood or changed
//! without the others.
//!
//! A file depends on another file if it refers to an item defined there, in a `use` declaration or in a path.
//! A `pub use` only re-exports a name and is not a dependency, so each name is resolved to the file that
//! defines it. Method calls are not detected.

use std::collections::{BTreeMap, BTreeSet};

use super::tree::{SourceFile, rust_sources};

/// Maximum length of a chain of re-exports that is followed when resolving a name.
const MAX_REEXPORT_DEPTH: usize = 16;

#[test]
fn files_have_no_dependency_cycles() {
    let sources = rust_sources();
    let mut violations = Vec::new();
    for source in &sources {
        let binary_root = source.path.strip_suffix("main.rs").filter(|root| root.contains("/bin/"));
        let Some(root) = source.path.strip_suffix("lib.rs").or(binary_root) else { continue };
        for cycle in CrateModules::read(root, &sources).find_cycles() {
            violations.push((cycle.files, cycle.edges));
        }
    }
    assert!(violations.is_empty(), "dependency cycles between files: {violations:#?}");
}

/// The segments of a path, starting at the crate root. The last segment may be any kind of item.
type ItemPath = Vec<String>;

/// The imports and references of one source file.
#[derive(Default)]
struct ModuleDependencies {
    file: String,
    /// The path that each imported name refers to.
    imports: BTreeMap<String, ItemPath>,
    /// The paths that the file refers to.
    references: BTreeSet<ItemPath>,
}

/// The files of a crate, keyed by module path.
struct CrateModules {
    modules: BTreeMap<ItemPath, ModuleDependencies>,
}

/// A set of files that all depend on each other, directly or indirectly.
struct FileDependencyCycle {
    files: BTreeSet<String>,
    /// The dependencies within the cycle, each formatted as `from -> to: item`.
    edges: Vec<String>,
}

impl CrateModules {
    /// Parses the files below `root`, which must end with a `/`.
    fn read(root: &str, sources: &[SourceFile]) -> Self {
        let module = |source: &SourceFile| {
            let path = source.path.strip_prefix(root)?;
            let is_binary_root = path == "main.rs" && root.contains("/bin/");
            let item_path = if is_binary_root { ItemPath::new() } else { module_path(path) };
            let module = ModuleParser::new(&source.text, item_path.clone()).parse(&source.path);
            Some((item_path, module))
        };
        Self { modules: sources.iter().filter_map(module).collect() }
    }

    /// Returns the file that defines the item at `item_path`, or `None` if the path refers to a module or
    /// leaves the crate.
    fn defining_file(&self, item_path: &[String], remaining_depth: usize) -> Option<&str> {
        let mut index = 0;
        let mut module = self.modules.get(&item_path[..0])?;
        while let Some(name) = item_path.get(index) {
            let child = self.modules.get(&item_path[..=index]);
            let reexport =
                module.imports.get(name).filter(|_| child.is_none() || index + 1 == item_path.len());
            if let Some(from) = reexport {
                let resolved = [from.as_slice(), &item_path[index + 1..]].concat();
                return if remaining_depth == 0 || resolved == item_path {
                    None
                } else {
                    self.defining_file(&resolved, remaining_depth - 1)
                };
            }
            let Some(child) = child else { return Some(&module.file) };
            module = child;
            index += 1;
        }
        None
    }

    /// Returns the dependency graph: for each file, the files that it depends on and one item that causes
    /// each dependency.
    fn dependency_graph(&self) -> BTreeMap<&str, BTreeMap<&str, String>> {
        let dependencies_of = |module: &ModuleDependencies| {
            let mut dependencies = BTreeMap::new();
            for item_path in &module.references {
                if let Some(file) =
                    self.defining_file(item_path, MAX_REEXPORT_DEPTH).filter(|file| *file != module.file)
                {
                    dependencies.entry(file).or_insert_with(|| item_path.join("::"));
                }
            }
            dependencies
        };
        self.modules.values().map(|module| (module.file.as_str(), dependencies_of(module))).collect()
    }

    fn find_cycles(&self) -> Vec<FileDependencyCycle> {
        let graph = self.dependency_graph();
        let reachable_from: BTreeMap<&str, BTreeSet<&str>> =
            graph.keys().map(|file| (*file, reachable(&graph, file))).collect();
        let mut seen: BTreeSet<&str> = BTreeSet::new();
        let mut cycles = Vec::new();
        for (file, reached) in &reachable_from {
            if !reached.contains(file) || seen.contains(file) {
                continue;
            }
            let files: BTreeSet<&str> =
                reached.iter().copied().filter(|other| reachable_from[other].contains(file)).collect();
            seen.extend(&files);
            let outgoing =
                files.iter().flat_map(|from| graph[from].iter().map(move |(to, name)| (from, to, name)));
            let edges = outgoing.filter(|(_, to, _)| files.contains(*to));
            cycles.push(FileDependencyCycle {
                edges: edges.map(|(from, to, name)| format!("{from} -> {to}: {name}")).collect(),
                files: files.into_iter().map(String::from).collect(),
            });
        }
        cycles
    }
}

/// Returns all files that `from` depends on, directly or transitively.
fn reachable<'a>(graph: &BTreeMap<&'a str, BTreeMap<&'a str, String>>, from: &'a str) -> BTreeSet<&'a str> {
    let mut visited = BTreeSet::new();
    let mut stack = vec![from];
    while let Some(file) = stack.pop() {
        let next = graph.get(file).into_iter().flat_map(BTreeMap::keys);
        stack.extend(next.copied().filter(|next| visited.insert(*next)));
    }
    visited
}

/// Returns the module path of a file, given its path relative to `src/`.
fn module_path(relative_path: &str) -> ItemPath {
    let path = relative_path.strip_suffix(".rs").unwrap_or(relative_path);
    let path = path.strip_suffix("/mod").unwrap_or(path);
    if path == "lib" { ItemPath::new() } else { path.split('/').map(String::from).collect() }
}

/// Extracts the imports and referenced paths from the tokens of one file.
struct ModuleParser<'a> {
    tokens: Vec<&'a str>,
    position: usize,
    /// The module path of the file.
    module: ItemPath,
    /// The current brace depth. `inline_modules` holds the depths at which the enclosing inline modules were
    /// opened.
    depth: usize,
    inline_modules: Vec<usize>,
}

impl<'a> ModuleParser<'a> {
    fn new(text: &'a str, module: ItemPath) -> Self {
        Self { tokens: tokenize(text), position: 0, module, depth: 0, inline_modules: Vec::new() }
    }

    fn parse(mut self, file: &str) -> ModuleDependencies {
        let mut module = ModuleDependencies { file: file.to_owned(), ..ModuleDependencies::default() };
        let mut identifiers = BTreeSet::new();
        while let Some(token) = self.tokens.get(self.position).copied() {
            let previous =
                self.position.checked_sub(1).and_then(|previous| self.tokens.get(previous)).copied();
            match token {
                "#" if self.is_next(&["#", "[", "cfg", "(", "test", ")", "]"]) => self.skip_item(),
                "use" => {
                    self.position += 1;
                    let is_reexport = matches!(previous, Some("pub" | ")"));
                    for (name, item_path) in self.parse_use_tree(&[]) {
                        if !is_reexport {
                            module.references.insert(item_path.clone());
                        }
                        module.imports.insert(name, item_path);
                    }
                }
                "mod" if self.tokens.get(self.position + 2) == Some(&"{") => {
                    self.inline_modules.push(self.depth);
                    self.position += 2;
                }
                "{" => {
                    self.depth += 1;
                    self.position += 1;
                }
                "}" => {
                    self.depth = self.depth.saturating_sub(1);
                    self.inline_modules.pop_if(|depth| *depth == self.depth);
                    self.position += 1;
                }
                word if is_identifier(word) && !matches!(previous, Some("." | "fn" | "mod")) => {
                    let path = self.parse_path();
                    if let [word] = path.as_slice() {
                        identifiers.insert(word.clone());
                    } else {
                        module.references.insert(self.to_absolute(&path));
                    }
                }
                _ => self.position += 1,
            }
        }
        // A bare identifier refers to another file only if it was imported with `use`.
        module.references.extend(identifiers.iter().filter_map(|word| module.imports.get(word)).cloned());
        module
    }

    fn is_next(&self, expected: &[&str]) -> bool {
        self.tokens[self.position..].starts_with(expected)
    }

    /// Skips an attribute and the item that it applies to, up to the next semicolon or the end of the item's
    /// block.
    fn skip_item(&mut self) {
        let mut depth = 0_usize;
        while let Some(token) = self.tokens.get(self.position) {
            self.position += 1;
            match *token {
                "{" | "(" | "[" => depth += 1,
                "}" | ")" | "]" => {
                    depth = depth.saturating_sub(1);
                    if depth == 0 && *token == "}" {
                        return;
                    }
                }
                ";" if depth == 0 => return,
                _ => {}
            }
        }
    }

    /// Parses a path as it is written in the code.
    fn parse_path(&mut self) -> ItemPath {
        let mut path = ItemPath::new();
        while let Some(word) = self.tokens.get(self.position).filter(|word| is_identifier(word)) {
            path.push((*word).to_owned());
            self.position += 1;
            if self.tokens.get(self.position) != Some(&"::") {
                break;
            }
            self.position += 1;
        }
        path
    }

    /// Parses a `use` tree. Returns each imported name with its path from the crate root.
    fn parse_use_tree(&mut self, prefix: &[String]) -> Vec<(String, ItemPath)> {
        let mut item_path = prefix.to_vec();
        let mut imports = Vec::new();
        while let Some(token) = self.tokens.get(self.position).copied() {
            self.position += 1;
            match token {
                "{" => loop {
                    match self.tokens.get(self.position) {
                        Some(&"}") => {
                            self.position += 1;
                            return imports;
                        }
                        Some(&",") => self.position += 1,
                        Some(_) => imports.extend(self.parse_use_tree(&item_path)),
                        None => return imports,
                    }
                },
                "::" => {}
                "as" => {
                    let name = self.tokens.get(self.position).copied().unwrap_or_default();
                    self.position += 1;
                    imports.push((name.to_owned(), self.to_absolute(&item_path)));
                    return imports;
                }
                "self" if !item_path.is_empty() => {}
                word if is_identifier(word) => item_path.push(word.to_owned()),
                "*" => return imports,
                _ => {
                    self.position -= 1;
                    break;
                }
            }
        }
        if let Some(name) = item_path.last().cloned() {
            imports.push((name, self.to_absolute(&item_path)));
        }
        imports
    }

    /// Converts a path as written in this file to a path from the crate root.
    fn to_absolute(&self, path: &[String]) -> ItemPath {
        let mut module = self.module.clone();
        let mut inline_depth = self.inline_modules.len();
        let mut rest = path;
        while let Some((first, after)) = rest.split_first() {
            match first.as_str() {
                "crate" => module.clear(),
                "self" => {}
                // The parent of an inline module is still in this file.
                "super" if inline_depth > 0 => inline_depth -= 1,
                "super" => drop(module.pop()),
                _ => break,
            }
            rest = after;
        }
        module.extend_from_slice(rest);
        module
    }
}

fn is_identifier(token: &str) -> bool {
    token.starts_with(|first: char| first.is_alphabetic() || first == '_')
}

/// Splits source code into identifiers, `::` and single characters, omitting comments, string literals and
/// whitespace.
fn tokenize(text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            _ if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            _ if rest.starts_with("::") => 2,
            '"' => string_len(rest),
            '\'' => quote_len(rest),
            _ if is_identifier(rest) || first.is_ascii_digit() => {
                rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len())
            }
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        let raw = matches!(token, "r" | "br").then(|| raw_string_len(after)).flatten();
        rest = &after[raw.unwrap_or(0)..];
        if raw.is_none() && !token.starts_with(['"', '\'', '/']) && !first.is_whitespace() {
            tokens.push(token);
        }
    }
    tokens
}

fn string_len(text: &str) -> usize {
    let mut escaped = false;
    let end = text.char_indices().skip(1).find(|(_, c)| {
        let ends = *c == '"' && !escaped;
        escaped = *c == '\\' && !escaped;
        ends
    });
    end.map_or(text.len(), |(index, _)| index + 1)
}

/// Returns the length of a character literal, or 1 for the quote that starts a lifetime.
fn quote_len(text: &str) -> usize {
    let mut chars = text.char_indices().skip(1);
    let (first, second) = (chars.next(), chars.next());
    match (first, second) {
        (Some((_, '\\')), Some((index, _))) => text[index + 1..].find('\'').map_or(1, |end| index + end + 2),
        (_, Some((index, '\''))) => index + 1,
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
fn cycles_are_detected_through_imports_and_reexports() {
    let find_cycles = |files: &[(&str, &str)]| {
        let source = |(path, text): &(&str, &str)| SourceFile { path: (*path).into(), text: (*text).into() };
        let sources: Vec<SourceFile> = files.iter().map(source).collect();
        let cycles = CrateModules::read("", &sources).find_cycles().into_iter();
        cycles.map(|cycle| cycle.files.into_iter().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
    };
    let lib = ("lib.rs", "mod a; mod b; pub use a::A; pub use b::{self, B as C};");
    let uses_a = ("b.rs", "use super::A; pub struct B(A);");
    assert_eq!(find_cycles(&[lib, uses_a, ("a.rs", "pub struct A(Option<crate::C>);")]), ["a.rs b.rs"]);
    assert_eq!(
        find_cycles(&[lib, uses_a, ("a.rs", "pub fn a() { use crate::b; b::f('\"') }")]),
        ["a.rs b.rs"]
    );
    let parent = ("a/mod.rs", "mod c; pub struct A; fn f() { c::g() }");
    assert_eq!(
        find_cycles(&[lib, parent, ("a/c.rs", "pub fn g() -> super::A { super::A }")]),
        ["a/c.rs a/mod.rs"]
    );

    let acyclic = [
        "pub struct A; // crate::C",
        "pub struct A; const TEXT: &str = r#\"a \" crate::C\"#;",
        "pub struct A; #[cfg(test)] mod tests { use crate::C; } fn f<'a>(b: &'a X) { b.C() }",
        "pub struct A; mod inner { use super::A; }",
    ];
    for text in acyclic {
        assert!(find_cycles(&[lib, uses_a, ("a.rs", text)]).is_empty(), "{text}");
    }
}
