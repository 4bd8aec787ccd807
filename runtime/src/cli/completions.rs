//! The `wukongim completions` command.

use clap::Command;
use clap_complete::Shell;

/// Print the completion script for a shell
///
///   wukongim completions bash > /etc/bash_completion.d/wukongim
///   wukongim completions zsh > /usr/local/share/zsh/site-functions/_wukongim
///   wukongim completions fish > ~/.config/fish/completions/wukongim.fish
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Name of the shell
    shell: Shell,
}

/// Returns the script that completes the arguments of `command`.
pub fn script(args: &Args, command: &Command) -> String {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut without_hidden_flags(command), "wukongim", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// Copies `command` without its hidden flags. `clap_complete` would offer them, including those that are only for
/// tests and can lose data.
fn without_hidden_flags(command: &Command) -> Command {
    Command::new(&*command.get_name().to_owned().leak())
        .about(command.get_about().cloned().unwrap_or_default())
        .disable_help_flag(command.is_disable_help_flag_set())
        .args(command.get_arguments().filter(|arg| !arg.is_hide_set()))
        .subcommands(command.get_subcommands().map(without_hidden_flags))
}
