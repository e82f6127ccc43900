//! Parses the sources of a crate to find the dependencies between its files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::visit::Visit;
use syn::{Item, UseTree};

/// For each file of a crate, the other files that it uses. Paths start at the folder of the crate's root.
pub(crate) type Uses = BTreeMap<String, BTreeSet<String>>;

/// The names that lead from the crate's root to a module or an item.
type AbsolutePath = Vec<String>;

/// Imports that form a cycle would be followed forever, so the resolution of a path ends after this many imports.
const MAX_IMPORT_DEPTH: usize = 20;

/// Reads the crate whose `lib.rs` or `main.rs` is in `folder`. A re-exported name belongs to the file that defines it.
pub(crate) fn uses(folder: &Path) -> Uses {
    let root = if folder.join("lib.rs").exists() { "lib.rs" } else { "main.rs" };
    let mut parsed = Crate { folder: folder.to_owned(), modules: BTreeMap::new() };
    parsed.add_file(&folder.join(root), Vec::new());

    let mut uses = Uses::new();
    for module in parsed.modules.values() {
        // `use super::*` uses the parent, although it names no item.
        let glob_imported_ancestors = module.globs.iter().filter(|glob| module.path.starts_with(glob));
        let used_paths = module.used_paths.iter().chain(glob_imported_ancestors);
        let used_files = used_paths.filter_map(|path| parsed.defining_file(path, 0));
        uses.entry(module.file.clone()).or_default().extend(used_files.filter(|file| *file != module.file));
    }
    uses
}

/// The groups of files that use each other, directly or indirectly.
pub(crate) fn cycles(uses: &Uses) -> BTreeSet<BTreeSet<String>> {
    let reachable: Uses = uses.keys().map(|file| (file.clone(), reachable_from(file, uses))).collect();

    let mut cycles = BTreeSet::new();
    for (file, reached) in &reachable {
        let cycle: BTreeSet<String> =
            reached.iter().filter(|other| reachable[*other].contains(file)).cloned().collect();
        if !cycle.is_empty() {
            cycles.insert(cycle);
        }
    }
    cycles
}

fn reachable_from(start: &str, uses: &Uses) -> BTreeSet<String> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(file) = pending.pop() {
        for used in &uses[file] {
            let is_new = reached.insert(used.clone());
            if is_new {
                pending.push(used);
            }
        }
    }
    reached
}

/// All modules of a crate, without unit tests and fuzz targets.
struct Crate {
    folder: PathBuf,
    modules: BTreeMap<AbsolutePath, Module>,
}

impl Crate {
    fn add_file(&mut self, file: &Path, path: AbsolutePath) {
        let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let code = syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let name = file.strip_prefix(&self.folder).unwrap_or(file).display().to_string();
        self.add_module(&name, &code.items, path);
    }

    fn add_module(&mut self, file: &str, items: &[Item], path: AbsolutePath) {
        let items: Vec<&Item> = items.iter().filter(|item| !is_only_for_tests(item)).collect();
        let mut module = Module { file: file.to_owned(), path: path.clone(), ..Module::default() };
        for item in items.iter().filter(|item| !matches!(item, Item::Use(_) | Item::Mod(_))) {
            collect_identifiers(item.to_token_stream(), &mut module.identifiers);
        }

        for item in items {
            match item {
                Item::Mod(child) => self.add_child(&mut module, child),
                Item::Use(import) => module.add_imports(&import.tree, &[], &import.vis),
                _ => {
                    module.items.extend(name_of(item));
                    module.visit_item(item);
                }
            }
        }
        self.modules.insert(path, module);
    }

    fn add_child(&mut self, parent: &mut Module, child: &syn::ItemMod) {
        // The simulator includes files of the library with `#[path]`. The check of the library covers those files.
        if child.attrs.iter().any(|attribute| attribute.path().is_ident("path")) {
            return;
        }

        parent.children.insert(child.ident.to_string());
        let path = appended(&parent.path, &child.ident);
        match &child.content {
            Some((_, items)) => self.add_module(&parent.file, items, path),
            None => self.add_file(&self.file_of_module(&path), path),
        }
    }

    fn file_of_module(&self, path: &[String]) -> PathBuf {
        let folder = self.folder.join(path.join("/"));
        let file = folder.with_extension("rs");
        if file.exists() { file } else { folder.join("mod.rs") }
    }

    /// The file that defines the target of a path, or `None` for an item of another crate. `depth` counts the imports
    /// that the resolution has followed.
    fn defining_file(&self, path: &[String], depth: usize) -> Option<String> {
        if depth > MAX_IMPORT_DEPTH {
            return None;
        }

        for (index, name) in path.iter().enumerate() {
            let module = self.modules.get(&path[..index])?;
            if module.children.contains(name) {
                continue;
            }
            if module.items.contains(name) {
                return Some(module.file.clone());
            }
            if let Some(target) = module.imports.get(name) {
                return self.defining_file(&[target.as_slice(), &path[index + 1..]].concat(), depth + 1);
            }
            return module
                .globs
                .iter()
                .find_map(|glob| self.defining_file(&[glob.as_slice(), &path[index..]].concat(), depth + 1));
        }
        self.modules.get(path).map(|module| module.file.clone())
    }
}

#[derive(Default)]
struct Module {
    file: String,
    path: AbsolutePath,
    children: BTreeSet<String>,
    /// The names of the items that the module defines.
    items: BTreeSet<String>,
    /// The target of each import, by its local name.
    imports: BTreeMap<String, AbsolutePath>,
    /// The modules from which this module imports with `*`.
    globs: Vec<AbsolutePath>,
    /// Every identifier in the module's code, including the arguments of macros.
    identifiers: BTreeSet<String>,
    used_paths: BTreeSet<AbsolutePath>,
}

impl Module {
    /// Resolves `crate`, `self` and `super` in a path that appears in this module. A path into another crate becomes a
    /// path that [`Crate::defining_file`] does not find.
    fn absolute(&self, written: &[String]) -> AbsolutePath {
        let mut path = self.path.clone();
        for name in written {
            match name.as_str() {
                "crate" => path.clear(),
                "self" => {}
                "super" => {
                    path.pop();
                }
                _ => path.push(name.clone()),
            }
        }
        path
    }

    /// Adds the imports of a `use` item. `prefix` has the names that lead to `tree` within the item.
    fn add_imports(&mut self, tree: &UseTree, prefix: &[String], visibility: &syn::Visibility) {
        match tree {
            UseTree::Path(path) => self.add_imports(&path.tree, &appended(prefix, &path.ident), visibility),
            UseTree::Group(group) => {
                for item in &group.items {
                    self.add_imports(item, prefix, visibility);
                }
            }
            UseTree::Glob(_) => self.globs.push(self.absolute(prefix)),
            UseTree::Name(name) if name.ident == "self" => self.add_import(prefix, prefix.last().unwrap(), visibility),
            UseTree::Name(name) => self.add_import(&appended(prefix, &name.ident), &name.ident.to_string(), visibility),
            UseTree::Rename(name) => {
                self.add_import(&appended(prefix, &name.ident), &name.rename.to_string(), visibility)
            }
        }
    }

    fn add_import(&mut self, written: &[String], local_name: &str, visibility: &syn::Visibility) {
        let target = self.absolute(written);

        // A re-export counts as a use only if the module's own code uses the name too.
        let is_private = matches!(visibility, syn::Visibility::Inherited);
        if is_private || self.identifiers.contains(local_name) {
            self.used_paths.insert(target.clone());
        }
        self.imports.insert(local_name.to_owned(), target);
    }
}

/// Collects the qualified paths in the code, such as `crate::a::A`, which use an item without importing it.
impl<'ast> Visit<'ast> for Module {
    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        if names.len() > 1 {
            self.used_paths.insert(self.absolute(&names));
        }
        syn::visit::visit_path(self, path);
    }

    /// `pub(in path)` names a module without using it.
    fn visit_visibility(&mut self, _: &'ast syn::Visibility) {}
}

fn appended(path: &[String], name: &syn::Ident) -> Vec<String> {
    let mut path = path.to_vec();
    path.push(name.to_string());
    path
}

/// Whether the item has `#[cfg(test)]`, `#[cfg(doc)]` or `#[cfg(doctest)]`.
fn is_only_for_tests(item: &Item) -> bool {
    let attributes = match item {
        Item::Mod(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        _ => return false,
    };

    attributes.iter().any(|attribute| {
        let syn::Meta::List(list) = &attribute.meta else { return false };
        let condition = list.tokens.to_string();
        list.path.is_ident("cfg") && matches!(condition.as_str(), "test" | "doc" | "doctest")
    })
}

fn collect_identifiers(tokens: TokenStream, identifiers: &mut BTreeSet<String>) {
    for token in tokens {
        match token {
            TokenTree::Ident(identifier) => {
                identifiers.insert(identifier.to_string());
            }
            TokenTree::Group(group) => collect_identifiers(group.stream(), identifiers),
            _ => {}
        }
    }
}

fn name_of(item: &Item) -> Option<String> {
    let name = match item {
        Item::Const(item) => &item.ident,
        Item::Enum(item) => &item.ident,
        Item::Fn(item) => &item.sig.ident,
        Item::Static(item) => &item.ident,
        Item::Struct(item) => &item.ident,
        Item::Trait(item) => &item.ident,
        Item::Type(item) => &item.ident,
        _ => return None,
    };
    Some(name.to_string())
}
