//! Rules for the dependency graph, based on the output of `cargo metadata` and `cargo tree`.

use serde_json::Value;

/// The crates of this repository, without their `wukong-` prefix, each with the crates that it may depend on. The
/// permission is transitive: if `a` may depend on `b`, and `b` on `c`, then `a` may depend on `c`.
const DEPENDENCIES: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("types", &["proto"]),
    ("client", &["types"]),
    ("base", &["proto"]),
    ("store", &["base"]),
    ("raft", &["base"]),
    ("api", &["store", "raft"]),
    ("crypto", &["proto"]),
    ("link", &["api"]),
    ("core", &["link", "crypto"]),
    ("flight", &["core"]),
    ("testkit", &["core"]),
    ("core-tests", &["flight", "testkit"]),
    ("no-std-check", &["flight"]),
    ("util", &["api"]),
    ("dir", &["util"]),
    ("storage", &["dir"]),
    ("net", &["util", "link", "client"]),
    ("member", &["net", "dir"]),
    ("maintenance", &["net"]),
    ("hooks", &["net", "storage"]),
    ("search", &["hooks", "maintenance"]),
    ("services", &["search"]),
    ("backup", &["net", "storage"]),
    ("http", &["services", "backup"]),
    ("tools", &["util", "client"]),
    ("git-hash", &[]),
    // The end-to-end tests are targets of the runtime package, so that cargo builds the server for them. The package
    // therefore depends on `tests`, the crate with the test helpers.
    ("runtime", &["flight", "http", "member", "tools", "git-hash", "tests"]),
    ("check", &["api"]),
    ("sim", &["flight", "check", "client"]),
    ("mutants", &[]),
    ("fuzz", &["flight", "testkit"]),
    ("benches", &["runtime", "testkit"]),
    ("tests", &["client"]),
];

/// Dependencies that are allowed only under `--cfg madsim`, as (crate, dependency). That build runs the production
/// runtime on madsim, a deterministic replacement for tokio.
const MADSIM_ONLY: &[(&str, &str)] = &[
    ("wukong-sim", "wukong-dir"),
    ("wukong-sim", "wukong-maintenance"),
    ("wukong-sim", "wukong-member"),
    ("wukong-sim", "wukong-net"),
    ("wukong-sim", "wukong-util"),
];

/// The external crates that proto and the core crates may depend on directly. Each such dependency must have its
/// default features disabled. Dev-dependencies are exempt.
const ALLOWLISTS: &[(&str, &[&str])] = &[
    ("wukong-proto", &["base64", "bytes", "prost", "serde", "serde_json", "thiserror"]),
    ("wukong-base", CORE_ALLOWLIST),
    ("wukong-store", CORE_ALLOWLIST),
    ("wukong-raft", CORE_ALLOWLIST),
    ("wukong-api", CORE_ALLOWLIST),
    ("wukong-link", CORE_ALLOWLIST),
    ("wukong-crypto", CORE_ALLOWLIST),
    ("wukong-core", CORE_ALLOWLIST),
    ("wukong-flight", CORE_ALLOWLIST),
];
/// The external crates that the crates in `core/` may depend on directly.
const CORE_ALLOWLIST: &[&str] = &[
    "aes",
    "base64",
    "bytes",
    "cbc",
    "crc32fast",
    "foldhash",
    "hashbrown",
    "hashlink",
    "icu_casemap",
    "icu_normalizer",
    "icu_properties",
    "md-5",
    "postcard",
    "prost",
    "rand_chacha",
    "serde",
    "slab",
    "smallvec",
    "subtle",
    "thiserror",
    "unicode-segmentation",
    "x25519-dalek",
];

/// The build dependencies that the crates in [`ALLOWLISTS`] may have. They run on the host, so they may use `std`.
const BUILD_ALLOWLIST: &[&str] = &["prost-build", "protox"];

/// Crates that the simulator must not link, unless it is built with `--cfg madsim`.
pub const BANNED_IN_SIM: &[&str] = &["rocksdb", "librocksdb-sys", "tokio", "madsim-tokio", "madsim"];

/// Returns the JSON array `value[key]`, or an empty slice if there is no such array.
fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the JSON string `value[key]`, or `""` if there is no such string.
fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn packages(metadata: &Value) -> &[Value] {
    list(metadata, "packages")
}

/// Returns the packages of this repository. They are the only ones without a `source` in the metadata.
fn workspace_packages(metadata: &Value) -> impl Iterator<Item = &Value> {
    packages(metadata).iter().filter(|p| p["source"].is_null())
}

/// Returns the path of a package's manifest, relative to the workspace root.
fn manifest<'a>(metadata: &'a Value, package: &'a Value) -> &'a str {
    let path = text(package, "manifest_path");
    path.strip_prefix(text(metadata, "workspace_root")).map_or(path, |p| p.trim_start_matches('/'))
}

/// Returns the crates that [`DEPENDENCIES`] lists for the crate `name`, or `None` if `name` has no entry.
fn allowed_dependencies(name: &str) -> Option<&'static [&'static str]> {
    DEPENDENCIES.iter().find(|(listed, _)| *listed == name.trim_start_matches("wukong-")).map(|(_, allowed)| *allowed)
}

/// Returns `true` if [`DEPENDENCIES`] allows the crate `name` to depend on `other`, directly or transitively.
///
/// A crate may also depend on itself. Crates do that in their dev-dependencies, to enable a feature for their tests.
fn may_depend_on(name: &str, other: &str) -> bool {
    name.trim_start_matches("wukong-") == other.trim_start_matches("wukong-")
        || allowed_dependencies(name).is_some_and(|allowed| allowed.iter().any(|next| may_depend_on(next, other)))
}

/// Reports each dependency between crates of this repository that is not allowed, and each crate that is missing from
/// [`DEPENDENCIES`].
pub fn layering_violations(metadata: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for package in workspace_packages(metadata) {
        let name = text(package, "name");
        if allowed_dependencies(name).is_none() {
            found.push(format!(
                "{}: {name} has no layer; add it to DEPENDENCIES in tests/tidy/graph.rs",
                manifest(metadata, package)
            ));
            continue;
        }
        for dependency in list(package, "dependencies").iter().filter(|d| d["path"].is_string()) {
            let other = text(dependency, "name");
            let madsim_only = text(dependency, "target").contains("madsim") && MADSIM_ONLY.contains(&(name, other));
            if !may_depend_on(name, other) && !madsim_only {
                found.push(format!("{}: {name} -> {other}", manifest(metadata, package)));
            }
        }
    }
    found
}

/// Reports each external dependency that violates [`ALLOWLISTS`].
pub fn allowlist_violations(metadata: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (name, allowed) in ALLOWLISTS {
        let Some(package) = workspace_packages(metadata).find(|p| text(p, "name") == *name) else {
            found.push(format!("{name}: no such crate in the workspace"));
            continue;
        };
        let file = manifest(metadata, package);
        for dependency in
            list(package, "dependencies").iter().filter(|d| text(d, "kind") != "dev" && d["path"].is_null())
        {
            let other = text(dependency, "name");
            let is_build = text(dependency, "kind") == "build";
            if !(if is_build { BUILD_ALLOWLIST } else { allowed }).contains(&other) {
                found.push(format!("{file}: {name} -> {other}: not on the list"));
            } else if !is_build && dependency["uses_default_features"] == Value::Bool(true) {
                found.push(format!("{file}: {name} -> {other}: default features are on"));
            }
        }
    }
    found
}

/// Returns one dependency path, such as `wukong-sim -> a -> rocksdb`, for each place where a crate in `names` occurs in
/// `tree`. `tree` is the output of `cargo tree --prefix depth`. Each of its lines starts with the depth, as in
/// `2tokio v1.0.0`.
pub fn paths_to(tree: &str, names: &[&str]) -> Vec<String> {
    let mut path: Vec<&str> = Vec::new();
    let mut found = Vec::new();
    for line in tree.lines() {
        let digits = line.bytes().take_while(u8::is_ascii_digit).count();
        let Ok(depth) = line[..digits].parse::<usize>() else { continue };
        path.truncate(depth);
        path.extend(line[digits..].split(' ').next());
        if path.last().is_some_and(|name| names.contains(name)) {
            found.push(path.join(" -> "));
        }
    }
    found
}

/// Returns the root files of the workspace targets of the given kinds, relative to the workspace root.
fn target_roots(metadata: &Value, kinds: &[&str]) -> Vec<String> {
    let root = format!("{}/", text(metadata, "workspace_root"));
    workspace_packages(metadata)
        .flat_map(|package| list(package, "targets"))
        .filter(|target| list(target, "kind").iter().any(|kind| kinds.iter().any(|wanted| kind == wanted)))
        .map(|target| text(target, "src_path").trim_start_matches(&root).to_owned())
        .collect()
}

/// Returns the root files of the libraries and binaries in `folders`.
pub fn crate_roots(metadata: &Value, folders: &[&str]) -> Vec<String> {
    let mut roots = target_roots(metadata, &["lib", "bin"]);
    roots.retain(|path| folders.iter().any(|folder| path.starts_with(folder)));
    roots
}

/// Returns the root files of all integration test binaries.
pub fn integration_tests(metadata: &Value) -> Vec<String> {
    target_roots(metadata, &["test"])
}

mod tests {
    use super::*;
    use serde_json::json;

    /// Builds `cargo metadata` output for a workspace, from package names and their JSON dependency lists.
    fn workspace(packages: &[(&str, Value)]) -> Value {
        let packages: Vec<Value> = packages
            .iter()
            .map(|(name, dependencies)| {
                json!({
                    "id": name,
                    "name": name,
                    "source": null,
                    "manifest_path": format!("/w/{name}/Cargo.toml"),
                    "dependencies": dependencies,
                })
            })
            .collect();
        json!({ "workspace_root": "/w", "packages": packages })
    }

    fn path_dependency(name: &str) -> Value {
        json!({ "name": name, "path": "/w/x", "kind": null, "target": null, "uses_default_features": true })
    }

    #[test]
    fn upward_dependency_is_reported() {
        let good = workspace(&[("wukong-core", json!([path_dependency("wukong-proto")])), ("wukong-proto", json!([]))]);
        assert!(layering_violations(&good).is_empty());
        let bad = workspace(&[("wukong-proto", json!([path_dependency("wukong-core")])), ("wukong-odd", json!([]))]);
        assert_eq!(layering_violations(&bad).len(), 2);
        let mut dev = path_dependency("wukong-runtime");
        dev["kind"] = json!("dev");
        assert_eq!(
            layering_violations(&workspace(&[("wukong-core", json!([dev]))])),
            ["wukong-core/Cargo.toml: wukong-core -> wukong-runtime"]
        );
    }

    #[test]
    fn simulator_may_depend_on_runtime_only_under_madsim() {
        let mut dependency = path_dependency("wukong-net");
        assert_eq!(layering_violations(&workspace(&[("wukong-sim", json!([dependency]))])).len(), 1);
        dependency["target"] = json!("cfg(madsim)");
        assert!(layering_violations(&workspace(&[("wukong-sim", json!([dependency]))])).is_empty());
        assert_eq!(layering_violations(&workspace(&[("wukong-core", json!([dependency]))])).len(), 1);
    }

    #[test]
    fn dependency_outside_allowlist_is_reported() {
        let dependency = |name: &str, kind: Value, default: bool| {
            json!({
                "name": name,
                "kind": kind,
                "uses_default_features": default,
            })
        };
        let core = json!([
            path_dependency("wukong-proto"),
            dependency("bytes", Value::Null, false),
            dependency("slab", Value::Null, true),
            dependency("tokio", Value::Null, false),
            dependency("cc", json!("build"), false),
            dependency("protox", json!("build"), true),
            dependency("proptest", json!("dev"), true),
        ]);
        let packages =
            ALLOWLISTS.iter().map(|(name, _)| (*name, if *name == "wukong-core" { core.clone() } else { json!([]) }));
        let found = allowlist_violations(&workspace(&packages.collect::<Vec<_>>()));
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[0].contains("slab: default features"), "{found:?}");
        assert!(found[1].contains("tokio: not on the list") && found[2].contains("cc: not on the list"), "{found:?}");
    }

    #[test]
    fn database_or_executor_in_simulator_is_reported() {
        let tree =
            "0wukong-sim v0.1.0 (/w/sim)\n1a v1.0.0\n2rocksdb v0.25.0\n2b v1.0.0\n1tokio-not v1.0.0\n1tokio v1.0.0 (*)";
        assert_eq!(paths_to(tree, BANNED_IN_SIM), ["wukong-sim -> a -> rocksdb", "wukong-sim -> tokio"]);
        assert!(paths_to("0wukong-sim v0.1.0\n1bytes v1.0.0", BANNED_IN_SIM).is_empty());
    }

    #[test]
    fn crate_roots_include_binaries() {
        let metadata = json!({ "workspace_root": "/w", "packages": [{ "name": "wukong-sim", "source": null, "targets": [
            { "kind": ["lib"], "src_path": "/w/sim/src/lib.rs" },
            { "kind": ["bin"], "src_path": "/w/sim/src/main.rs" },
            { "kind": ["test"], "src_path": "/w/sim/tests/t.rs" },
        ]}]});
        assert_eq!(crate_roots(&metadata, &["sim/"]), ["sim/src/lib.rs", "sim/src/main.rs"]);
    }
}
