//! Which file of `src` and `cli/src` uses which other file, read from the sources: layers and circles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use syn::visit::Visit;

/// A module, as the names that lead to it from the crate's root.
type ModulePath = Vec<String>;

#[derive(Default)]
struct Module {
    file: String,
    children: BTreeSet<String>,
    items: BTreeSet<String>,
    /// What `use` imports, by its local name, with its path. Glob imports are in `globs`.
    imports: BTreeMap<String, ModulePath>,
    globs: Vec<ModulePath>,
    /// Every path in the code, made absolute.
    paths: BTreeSet<ModulePath>,
}

/// All modules of the crate, without unit tests and fuzz targets.
struct Crate(BTreeMap<ModulePath, Module>);

/// The files that each file uses. A re-exported name belongs to the file that defines it.
fn uses(root: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let mut modules = BTreeMap::new();
    let top = if root.join("lib.rs").exists() { "lib.rs" } else { "main.rs" };
    read(root, &root.join(top), Vec::new(), &mut modules);
    let all = Crate(modules);
    let mut uses: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (path, module) in &all.0 {
        let used = uses.entry(module.file.clone()).or_default();
        // A private `use super::*` uses the parent, though it names nothing.
        let parents = module.globs.iter().filter(|glob| path.starts_with(glob));
        used.extend(
            module
                .paths
                .iter()
                .chain(parents)
                .filter_map(|path| all.file_of(path, 0))
                .filter(|file| *file != module.file),
        );
    }
    uses
}

/// Groups of files that use each other, directly or indirectly.
fn circles(uses: &BTreeMap<String, BTreeSet<String>>) -> Vec<BTreeSet<String>> {
    let reach = |from: &String| {
        let (mut reached, mut next) = (BTreeSet::new(), vec![from.clone()]);
        while let Some(file) = next.pop() {
            for used in uses.get(&file).into_iter().flatten() {
                if reached.insert(used.clone()) {
                    next.push(used.clone());
                }
            }
        }
        reached
    };
    let reached: BTreeMap<&String, BTreeSet<String>> = uses.keys().map(|file| (file, reach(file))).collect();
    let circle = |file: &String| -> BTreeSet<String> {
        reached[file]
            .iter()
            .filter(|other| reached.get(other).is_some_and(|reached| reached.contains(file)))
            .cloned()
            .collect()
    };
    let all: BTreeSet<BTreeSet<String>> = uses.keys().map(circle).filter(|circle| !circle.is_empty()).collect();
    all.into_iter().collect()
}

fn read(root: &Path, file: &Path, path: ModulePath, modules: &mut BTreeMap<ModulePath, Module>) {
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let code = syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let name = file.strip_prefix(root).unwrap_or(file).display().to_string();
    module(root, &name, &code.items, path, modules);
}

fn module(root: &Path, file: &str, items: &[syn::Item], path: ModulePath, modules: &mut BTreeMap<ModulePath, Module>) {
    let mut found = Module { file: file.to_owned(), ..Module::default() };
    let words = words(items);
    for item in items.iter().filter(|item| !is_test(attributes(item))) {
        if let syn::Item::Mod(child) = item {
            // The simulator includes files of the library, which are checked there.
            if child.attrs.iter().any(|attribute| attribute.path().is_ident("path")) {
                continue;
            }
            let name = child.ident.to_string();
            found.children.insert(name.clone());
            let child_path: ModulePath = path.iter().cloned().chain([name]).collect();
            match &child.content {
                Some((_, items)) => module(root, file, items, child_path, modules),
                None => read(root, &file_of_module(root, &child_path), child_path, modules),
            }
            continue;
        }
        if let Some(name) = name_of(item) {
            found.items.insert(name);
        }
        if let syn::Item::Use(item) = item {
            let is_private = matches!(item.vis, syn::Visibility::Inherited);
            import(&item.tree, Vec::new(), &path, &mut found, &|name| is_private || words.contains(name));
            continue;
        }
        Paths { module: &path, found: &mut found.paths }.visit_item(item);
    }
    modules.insert(path, found);
}

fn file_of_module(root: &Path, path: &[String]) -> PathBuf {
    let folder = path.iter().fold(root.to_owned(), |folder, name| folder.join(name));
    let file = folder.with_extension("rs");
    if file.exists() { file } else { folder.join("mod.rs") }
}

fn attributes(item: &syn::Item) -> &[syn::Attribute] {
    match item {
        syn::Item::Mod(item) => &item.attrs,
        syn::Item::Use(item) => &item.attrs,
        syn::Item::Fn(item) => &item.attrs,
        syn::Item::Impl(item) => &item.attrs,
        _ => &[],
    }
}

fn is_test(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let syn::Meta::List(list) = &attribute.meta else { return false };
        let condition = list.tokens.to_string();
        list.path.is_ident("cfg") && matches!(condition.as_str(), "test" | "doc" | "doctest")
    })
}

/// Every identifier in the code of a module, macros included. A re-export counts as a use only if the module uses the
/// name, too.
fn words(items: &[syn::Item]) -> BTreeSet<String> {
    fn collect(tokens: proc_macro2::TokenStream, words: &mut BTreeSet<String>) {
        for token in tokens {
            match token {
                proc_macro2::TokenTree::Ident(word) => _ = words.insert(word.to_string()),
                proc_macro2::TokenTree::Group(group) => collect(group.stream(), words),
                _ => {}
            }
        }
    }
    let mut words = BTreeSet::new();
    for item in
        items.iter().filter(|item| !matches!(item, syn::Item::Use(_) | syn::Item::Mod(_)) && !is_test(attributes(item)))
    {
        collect(quote::ToTokens::to_token_stream(item), &mut words);
    }
    words
}

fn name_of(item: &syn::Item) -> Option<String> {
    let name = match item {
        syn::Item::Const(item) => &item.ident,
        syn::Item::Enum(item) => &item.ident,
        syn::Item::Fn(item) => &item.sig.ident,
        syn::Item::Static(item) => &item.ident,
        syn::Item::Struct(item) => &item.ident,
        syn::Item::Trait(item) => &item.ident,
        syn::Item::Type(item) => &item.ident,
        _ => return None,
    };
    Some(name.to_string())
}

/// A path from the crate's root. `None` if it leads out of the crate.
fn absolute(names: &[String], module: &[String]) -> Option<ModulePath> {
    let mut base = module.to_vec();
    let mut rest = names;
    match names.first()?.as_str() {
        "crate" => {
            base.clear();
            rest = &names[1..];
        }
        "self" => rest = &names[1..],
        "super" => {
            while rest.first().is_some_and(|name| name == "super") {
                base.pop();
                rest = &rest[1..];
            }
        }
        _ => return Some(module.iter().chain(names).cloned().collect()),
    }
    Some(base.into_iter().chain(rest.iter().cloned()).collect())
}

fn import(
    tree: &syn::UseTree,
    before: Vec<String>,
    module: &[String],
    found: &mut Module,
    is_used: &dyn Fn(&str) -> bool,
) {
    let then = |name: &syn::Ident| before.iter().cloned().chain([name.to_string()]).collect::<Vec<_>>();
    match tree {
        syn::UseTree::Path(path) => import(&path.tree, then(&path.ident), module, found, is_used),
        syn::UseTree::Group(group) => {
            group.items.iter().for_each(|item| import(item, before.clone(), module, found, is_used));
        }
        syn::UseTree::Glob(_) => found.globs.extend(absolute(&before, module)),
        syn::UseTree::Name(name) if name.ident == "self" => {
            import_one(&before, before.last().cloned(), module, found, is_used)
        }
        syn::UseTree::Name(name) => {
            import_one(&then(&name.ident), Some(name.ident.to_string()), module, found, is_used)
        }
        syn::UseTree::Rename(name) => {
            import_one(&then(&name.ident), Some(name.rename.to_string()), module, found, is_used)
        }
    }
}

fn import_one(
    names: &[String],
    name: Option<String>,
    module: &[String],
    found: &mut Module,
    is_used: &dyn Fn(&str) -> bool,
) {
    if let (Some(path), Some(name)) = (absolute(names, module), name) {
        if is_used(&name) {
            found.paths.insert(path.clone());
        }
        found.imports.insert(name, path);
    }
}

/// Collects the paths that code uses without a `use`.
struct Paths<'a> {
    module: &'a [String],
    found: &'a mut BTreeSet<ModulePath>,
}

impl<'ast> Visit<'ast> for Paths<'_> {
    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        if names.len() > 1 {
            self.found.extend(absolute(&names, self.module));
        }
        syn::visit::visit_path(self, path);
    }

    /// `pub(in path)` names a module without using it.
    fn visit_visibility(&mut self, _: &'ast syn::Visibility) {}
}

impl Crate {
    /// The file that defines the target of a path. `None` for items of other crates.
    fn file_of(&self, path: &[String], depth: usize) -> Option<String> {
        // Circular imports lead nowhere.
        if depth > 20 {
            return None;
        }
        let mut at = Vec::new();
        for (place, name) in path.iter().enumerate() {
            let module = self.0.get(&at)?;
            if module.children.contains(name) {
                at.push(name.clone());
                continue;
            }
            if module.items.contains(name) {
                return Some(module.file.clone());
            }
            let rest = &path[place + 1..];
            let onwards = |target: &ModulePath| target.iter().chain(rest).cloned().collect::<Vec<_>>();
            if let Some(target) = module.imports.get(name) {
                return self.file_of(&onwards(target), depth + 1);
            }
            return module.globs.iter().find_map(|glob| {
                let target: Vec<String> = glob.iter().chain([name]).chain(rest).cloned().collect();
                self.file_of(&target, depth + 1)
            });
        }
        self.0.get(&at).map(|module| module.file.clone())
    }
}

/// The layers of the crate from the bottom up. A module may use only the modules that are listed with it.
const MAY_USE: &[(&str, &[&str])] = &[
    ("protocol", &[]),
    ("panics", &[]),
    ("error", &[]),
    ("timing", &["protocol"]),
    ("cost", &["protocol", "timing"]),
    ("wake", &["panics"]),
    ("clock", &["protocol"]),
    ("embedded", &["clock", "error"]),
    ("store", &["clock", "error", "panics", "protocol", "timing"]),
    ("fence", &["error", "store"]),
    ("work", &["error", "panics", "store"]),
    ("telemetry", &["clock", "error", "panics", "protocol", "store", "wake"]),
    ("lease", &["clock", "error", "panics", "protocol", "store", "telemetry", "timing", "wake"]),
    (
        "lock",
        &["clock", "embedded", "error", "fence", "lease", "panics", "protocol", "store", "telemetry", "timing", "work"],
    ),
    ("status", &["clock", "error", "lease", "protocol", "timing"]),
    (
        "elector",
        &[
            "clock",
            "error",
            "fence",
            "lease",
            "lock",
            "panics",
            "protocol",
            "status",
            "store",
            "telemetry",
            "timing",
            "wake",
            "work",
        ],
    ),
    ("web", &["elector", "status"]),
    ("schedule", &["clock", "elector", "error", "lease", "lock", "panics", "protocol", "store", "telemetry", "work"]),
    (
        "shards",
        &["clock", "elector", "error", "fence", "lease", "lock", "panics", "protocol", "store", "telemetry", "work"],
    ),
    (
        "deprecated",
        &["cost", "elector", "embedded", "error", "lease", "lock", "protocol", "status", "store", "testing", "timing"],
    ),
    ("testing", &["elector", "embedded", "error", "lock", "schedule", "shards", "store", "timing", "work"]),
];

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// The module of a file: `lock` for both `lock/handle.rs` and `lock.rs`.
fn module_of(file: &str) -> &str {
    file.split(['/', '.']).next().unwrap_or(file)
}

#[test]
fn modules_use_only_lower_layers() {
    let uses = uses(&sources());
    let mut checked = 0;
    for (file, used) in uses.iter().filter(|(file, _)| *file != "lib.rs") {
        let own = module_of(file);
        let (_, allowed) =
            MAY_USE.iter().find(|(module, _)| *module == own).unwrap_or_else(|| panic!("{own} has no layer"));
        for other in used.iter().map(|file| module_of(file)).filter(|other| *other != own) {
            checked += 1;
            assert!(allowed.contains(&other), "{file} uses {other}, which is not a lower layer");
        }
    }
    assert!(checked > 150, "{checked} uses of other modules: does the check still find them?");
}

/// The files of the protocol that combine safety and pacing. Every other file outside of `pacing` counts as safety code,
/// also a new one.
const USE_PACING: &[&str] = &["campaign", "candidate", "choice", "client", "lock_release", "mod", "pacing"];

/// The uses by which safety code reaches pacing, directly or through a file that uses it.
fn pacing_in_safety_code(root: &Path) -> Vec<String> {
    let may_pace = |file: &str| file.strip_prefix("protocol/").map(|file| USE_PACING.contains(&module_of(file)));
    let safety = uses(root).into_iter().filter(|(file, _)| may_pace(file) == Some(false));
    let wrong_uses = |(file, used): (String, BTreeSet<String>)| {
        let pacing = used.into_iter().filter(|other| may_pace(other) == Some(true));
        pacing.map(move |other| format!("{file} uses {other}"))
    };
    safety.flat_map(wrong_uses).collect()
}

#[test]
fn safety_code_uses_no_pacing() {
    assert_eq!(pacing_in_safety_code(&sources()), [] as [String; 0]);
}

/// Code that could tell an observation what was read could get the proof for any claim from it.
#[test]
fn waiting_code_reports_no_responses() {
    let protocol = sources().join("protocol");
    let is_waiting_code = |file: &PathBuf| {
        let name = file.strip_prefix(&protocol).unwrap().iter().next().unwrap().to_str().unwrap();
        name != "mod.rs" && USE_PACING.contains(&name.trim_end_matches(".rs"))
    };
    let files: Vec<PathBuf> = crate::files("src/protocol").into_iter().filter(is_waiting_code).collect();
    assert!(files.len() > 20, "{files:?}");
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        for input in ["ReceivedAt", ".deleted(", ".restart_wait("] {
            assert!(!text.contains(input), "{} uses {input}", file.display());
        }
    }
}

/// Tests the check, on a copy of the real protocol.
#[test]
fn pacing_in_safety_code_is_found() {
    let root = tempfile::tempdir().unwrap();
    let copy_of = |file: &Path| root.path().join(file.strip_prefix(sources()).unwrap());
    fs::write(root.path().join("lib.rs"), "mod protocol;\n").unwrap();
    for file in crate::files("src/protocol") {
        fs::create_dir_all(copy_of(&file).parent().unwrap()).unwrap();
        fs::copy(&file, copy_of(&file)).unwrap();
    }
    for (file, line, used) in [
        ("holder", "use super::pacing::Rank;", "pacing/urgency"),
        ("follower", "use super::Sockets;", "pacing/sockets"),
        ("term", "fn f() { crate::protocol::pacing::MOST_PAUSE; }", "pacing/poll_schedule"),
        ("seal", "use super::candidate::Candidate;", "candidate"),
    ] {
        let original = sources().join(format!("protocol/{file}.rs"));
        fs::write(copy_of(&original), fs::read_to_string(&original).unwrap() + line).unwrap();
        assert_eq!(pacing_in_safety_code(root.path()), [format!("protocol/{file}.rs uses protocol/{used}.rs")]);
        fs::copy(&original, copy_of(&original)).unwrap();
    }
}

#[test]
fn no_files_use_each_other() {
    let uses = uses(&sources());
    let seen: usize = uses.values().map(BTreeSet::len).sum();
    assert!(seen > 400, "{seen} uses: does the check still find them?");
    assert_eq!(circles(&uses), [] as [BTreeSet<String>; 0], "files that use each other, directly or not");
}

/// The layers of the command line from the bottom up. A module may use only those of lower rows.
const CLI_LAYERS: &[&[&str]] = &[
    &["exit"],
    &["output"],
    &["acquire", "input", "metrics"],
    &["connect"],
    &["supervisor"],
    &["crontab", "view"],
    &["broker"],
    &["http", "top"],
    &["commands"],
    &["main"],
];

fn cli_uses() -> BTreeMap<String, BTreeSet<String>> {
    let uses = uses(&Path::new(env!("CARGO_MANIFEST_DIR")).join("cli/src"));
    assert!(uses["commands/run.rs"].contains("supervisor/driver.rs"), "does the check still find uses?");
    uses
}

#[test]
fn command_line_uses_only_lower_layers() {
    let layer = |file: &str| {
        CLI_LAYERS
            .iter()
            .position(|row| row.contains(&module_of(file)))
            .unwrap_or_else(|| panic!("{file} has no layer"))
    };
    let is_pure = |file: &str| {
        file.starts_with("supervisor/decide") || ["exit.rs", "broker/promise.rs", "broker/limits.rs"].contains(&file)
    };
    for (file, used) in &cli_uses() {
        for other in used {
            let is_lower = module_of(other) == module_of(file) || layer(other) < layer(file);
            assert!(is_lower, "{file} uses {other}, which is not a lower layer");
            assert!(!is_pure(file) || is_pure(other), "{file} only decides, but uses {other}");
        }
    }
}

#[test]
fn no_files_of_command_line_use_each_other() {
    assert_eq!(circles(&cli_uses()), [] as [BTreeSet<String>; 0], "files that use each other, directly or not");
}

#[test]
fn no_files_of_test_programs_use_each_other() {
    let folders = |parent: &str| {
        let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(parent)).unwrap();
        let folders = entries.map(|entry| entry.unwrap().path()).flat_map(|folder| [folder.join("src"), folder]);
        folders.filter(|folder| folder.join("main.rs").exists() || folder.join("lib.rs").exists())
    };
    let sim = ["sim/src", "sim/tables/src"].map(|folder| Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    let parents = ["tests", "benches", "examples", "cli/tests", "cli/benches"];
    let (mut seen, mut found) = (0, Vec::new());
    for root in parents.into_iter().flat_map(folders).chain(sim) {
        let uses = uses(&root);
        seen += uses.values().map(BTreeSet::len).sum::<usize>();
        found.extend(circles(&uses).into_iter().map(|circle| (root.clone(), circle)));
    }
    assert!(seen > 200, "{seen} uses: does the check still find them?");
    assert_eq!(found, [], "files that use each other, directly or not");
}

/// Tests the check: two files use each other, one of them through a name that their parent re-exports.
#[test]
fn a_circle_through_a_re_export_is_found() {
    let root = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(root.path().join(name), text).unwrap();
    write("lib.rs", "mod a;\nmod b;\npub use b::B;\n");
    write("a.rs", "use crate::B;\npub struct A(B);\n");
    write("b.rs", "pub struct B;\nimpl B { fn f() { let _ = crate::a::A; } }\n");
    assert_eq!(circles(&uses(root.path())).len(), 1);
    write("b.rs", "pub struct B;\n");
    assert_eq!(circles(&uses(root.path())).len(), 0);
}
