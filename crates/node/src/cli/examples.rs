//! The examples at the end of `--help`.

pub(super) const CHECK_CONFIG: &str = "Examples:
  $ switchyard check-config
  $ switchyard check-config --config node1.toml";

pub(super) const CLUSTER: &str = "Examples:
  $ switchyard cluster status
  $ switchyard cluster drain node2
  $ switchyard cluster ca --config /etc/switchyard/switchyard.toml";

pub(super) const COMPONENTS: &str = "Examples:
  $ switchyard components
  $ switchyard components --domain irc.chat.example
  $ switchyard components disconnect irc.chat.example";

pub(super) const CONNECT: &str = "Examples:
  $ switchyard connect --password-file bot.secret --node node1:8888,node2:8888
  $ switchyard connect --password-file irc.secret --node node1:8888,node2:8888 \\
        --ca ca.pem --domain irc.chat.example -- biboumi /etc/biboumi/biboumi.cfg";

pub(super) const HEALTH: &str = "Examples:
  $ switchyard health
  $ switchyard health --domain irc.chat.example --http node1,node2,node3";

pub(super) const SERVE: &str = "Example:
  $ switchyard serve --config /etc/switchyard/switchyard.toml";

pub(super) const TOP: &str = "Examples:
  $ switchyard top
  $ switchyard top --once --search irc.chat.example";

pub(super) const TRACE: &str = "Examples:
  $ switchyard trace --to irc.chat.example
  $ switchyard trace --from amy@chat.example --both --seconds 300";

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use crate::cli::args::Args;

    #[test]
    fn every_example_is_a_valid_command_line() {
        let root = Args::command();
        let texts = root.get_subcommands().filter_map(|it| it.get_after_help());
        let text: String = texts.map(|it| format!("{it}\n")).collect();
        let text = text.replace("\\\n", "");
        let lines = text.lines().filter_map(|it| it.strip_prefix("  $ "));
        assert!(lines.clone().count() > 10);
        for line in lines {
            if let Err(error) = Args::try_parse_from(line.split_whitespace()) {
                panic!("{line}: {error}");
            }
        }
    }
}
