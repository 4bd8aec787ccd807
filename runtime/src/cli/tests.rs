//! Tests of the command line as a whole, and the generators of the documents that list all settings.

use super::layers::tests::load;
use super::settings::SPECS;
use super::show_config::yaml_value;
use super::spec::{Spec, env_var, wrap};
use super::*;
use std::ffi::OsStr;

const UPDATE_COMMAND: &str = "UPDATE=1 cargo test -p wukong-runtime --lib cli::";

/// Checks that the document `path` ends with `generated`, after the line that contains [`UPDATE_COMMAND`]. If `UPDATE`
/// is set, rewrites that part. Returns the whole document.
fn check_document(path: &str, generated: &str) -> String {
    let file = wukong_tests::workspace_root().join(path);
    let actual = std::fs::read_to_string(&file).unwrap();
    let marker = actual.find(UPDATE_COMMAND).unwrap();
    let expected = format!("{}{generated}", &actual[..=marker + actual[marker..].find('\n').unwrap()]);
    if actual != expected {
        assert!(std::env::var_os("UPDATE").is_some(), "{path} is out of date. Run: {UPDATE_COMMAND}");
        std::fs::write(file, &expected).unwrap();
    }
    expected
}

/// Renders each heading, followed by its settings.
fn render_settings(heading: impl Fn(&str) -> String, setting: impl Fn(&Spec) -> String) -> String {
    let section = |specs: &[Spec]| heading(specs[0].heading) + &specs.iter().map(&setting).collect::<String>();
    SPECS.chunk_by(|a, b| a.heading == b.heading).map(section).collect()
}

fn sample_entry(spec: &Spec) -> String {
    let default = spec.default.as_deref().or(spec.unset).unwrap_or("not set");
    let reload = if spec.is_reloadable { " Reloadable." } else { "" };
    let comment = wrap(format!("{} Default: {default}.{reload}", spec.doc).split(' '), 118).join("\n# ");
    let value = spec.default.as_deref().or(spec.example).unwrap_or_else(|| panic!("{} needs an example", spec.key));
    format!("\n# {comment}\n#{}: {}\n", spec.key, yaml_value(spec, &spec.split(value)))
}

/// In the sample file, a `#` that is followed by a letter marks a commented-out setting. The test checks the file both
/// as it is and with all these settings enabled.
#[test]
fn sample_config_is_valid_and_lists_every_key() {
    let generated = render_settings(|heading| format!("\n# ---- {heading} ----\n"), sample_entry);
    let sample = check_document("docs/wukongim.yaml", &generated);
    let (settings, layers) = load(Some(&sample), &[], &[]).unwrap();
    assert!(settings.node_config().is_ok());
    assert_eq!((layers.warnings, layers.unknown), (vec![], vec![]));

    let enabled =
        sample.lines().filter_map(|line| line.strip_prefix('#').filter(|l| l.starts_with(char::is_alphabetic)));
    let (_, layers) = load(Some(&enabled.collect::<Vec<_>>().join("\n")), &[], &[]).unwrap();
    let missing: Vec<_> = SPECS.iter().filter(|spec| !layers.source(spec).starts_with("file")).map(|s| s.key).collect();
    assert_eq!((missing, layers.warnings, layers.unknown), (vec![], vec![], vec![]));
}

#[test]
fn reference_page_lists_every_setting() {
    let heading = |heading: &str| {
        let (title, guide) = heading.split_once(" (docs/").unwrap_or((heading, ""));
        let link = guide.strip_suffix(')').map(|path| format!("See also [the guide](../{path}).\n\n"));
        format!("\n### {title}\n\n{}| Key, flag and variable | Description |\n|---|---|\n", link.unwrap_or_default())
    };
    let row = |spec: &Spec| {
        let value = format!("{}{}", spec.value_name.replace('|', "\\|"), if spec.is_list { " ..." } else { "" });
        let names = format!("`{}: {value}`<br>`--{}`<br>`{}`", spec.key, spec.flag, env_var(spec.key));
        let notes = [
            spec.default.as_ref().map(|default| format!("<br>Default: `{default}`.")),
            spec.unset.map(|behavior| format!("<br>Default: {behavior}.")),
            spec.example.map(|example| format!("<br>Example: `{example}`.")),
            spec.is_reloadable.then(|| "<br>[Reloadable](#reload-without-a-restart).".to_owned()),
        ];
        format!("| {names} | {}{} |\n", spec.doc, notes.into_iter().flatten().collect::<String>())
    };
    check_document("docs/reference/configuration.md", &render_settings(heading, row));
}

#[test]
fn every_secret_is_masked() {
    let secrets: Vec<&Spec> = SPECS.iter().filter(|spec| ["SECRET", "ACCOUNT"].contains(&spec.value_name)).collect();
    assert!(secrets.len() >= 7);
    for spec in secrets {
        assert_eq!((spec.mask)("sesame"), "***", "{}", spec.key);
    }
}

/// Returns the output of `wukongim COMMAND FLAG`, after checking that no line is wider than 100 columns.
fn help_text(command: &str, flag: &str) -> String {
    let error = Cli::command().try_get_matches_from(["wukongim", command, flag]).unwrap_err();
    assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{error}");
    let text = error.to_string();
    for line in text.lines() {
        assert!(line.chars().count() <= 100, "{command} {flag}: line is too wide: {line}");
    }
    text
}

#[test]
fn short_help_fits_on_one_screen() {
    for command in ["run", "config"] {
        let text = help_text(command, "-h");
        assert!(text.lines().count() <= 40, "{text}");
        assert!(text.contains("Address for TCP clients [default: 0.0.0.0:5100]"), "{text}");
        let last_line = text.lines().last().unwrap();
        assert!(last_line.contains("--help") && last_line.contains("docs/reference/configuration.md"), "{text}");
    }
}

#[test]
fn long_help_lists_every_visible_option_under_a_heading() {
    let cli = Cli::command();
    for command in ["run", "config"] {
        let text = help_text(command, "--help");
        for arg in cli.find_subcommand(command).unwrap().get_arguments().filter(|arg| !arg.is_hide_set()) {
            let flag = format!("--{}", arg.get_long().unwrap());
            assert!(arg.get_help_heading().is_some(), "{flag} has no heading");
            assert!(text.contains(&flag), "{flag} is not in --help");
        }
        assert!(text.contains("[default: 0.0.0.0:5100] [env: WK_ADDR] [key: addr]"), "{text}");
        assert!(!text.contains("--test-"), "test-only options must be hidden");
    }
}

#[test]
fn missing_subcommand_defaults_to_run() {
    for (argv, expected) in [
        ("wukongim", "wukongim run"),
        (
            "wukongim --config=wk.yaml --ignoreMissingConfig=true",
            "wukongim run --config=wk.yaml --ignoreMissingConfig=true",
        ),
        ("wukongim -i", "wukongim run -i"),
        ("wukongim run --config wk.yaml", "wukongim run --config wk.yaml"),
        ("wukongim chat --uid ann", "wukongim chat --uid ann"),
        ("wukongim --help", "wukongim --help"),
        ("wukongim -V", "wukongim -V"),
        ("wukongim fly", "wukongim fly"),
    ] {
        let argv = with_default_command(argv.split(' ').map(OsString::from).collect());
        assert_eq!(argv.join(OsStr::new(" ")), OsStr::new(expected));
    }
}

#[test]
fn commands_default_to_the_configured_server() {
    let file = "httpAddr: 0.0.0.0:7\naddr: 10.0.0.1:8\nmanagerToken: sesame\nrootDir: /srv\n";
    for (line, id, expected) in [
        ("cluster status", "http", Some("127.0.0.1:7")),
        ("hooks", "manager_token", Some("sesame")),
        ("hooks --manager-token mine", "manager_token", Some("mine")),
        ("search status", "manager_token", Some("sesame")),
        ("search status --http elsewhere:1", "manager_token", None),
        ("backup /mnt", "http", Some("127.0.0.1:7")),
        ("backup /mnt --data-dir /other", "data_dirs", Some("/other")),
        ("chat --uid a --to b", "addr", Some("10.0.0.1:8")),
        ("import --from old:1", "to_token", Some("sesame")),
        ("import --from old:1", "from_token", None),
        ("restore /mnt", "data_dir", Some("/srv/data")),
        ("check-data", "dir", Some("/srv/data")),
        ("check-data /other", "dir", Some("/other")),
    ] {
        let argv: Vec<OsString> = format!("wukongim {line}").split(' ').map(OsString::from).collect();
        let matches = local_server::parse(Cli::command(), &argv, || Ok(load(Some(file), &[], &[])?.0)).unwrap();
        let value = matches.subcommand().unwrap().1.get_raw(id).and_then(|mut values| values.next());
        assert_eq!(value, expected.map(OsStr::new), "{line}");
    }
}
