//! Parses the commands of `altair dev`, which are typed at its prompt or given as one-shot commands.

/// A lifecycle action on a broker, the sample producer or the sample consumer. `Kill` applies only to
/// brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LifecycleAction {
    Start,
    Stop,
    Kill,
    Restart,
}

/// A parsed `altair dev` command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DevCommand {
    Help,
    Status,
    BrokerList,
    Broker(LifecycleAction, u32),
    RestartAll,
    Producer(LifecycleAction),
    Consumer(LifecycleAction),
    Quit,
}

/// The output of the `help` command.
pub(super) const HELP: &str = "\
status                        show brokers, leaders and traffic, and whether the cluster is healthy
broker list                   show processes and addresses
broker stop <n>               stop broker n gracefully, transferring its leaderships first
broker kill <n>               kill broker n with SIGKILL, as in a crash
broker start <n>              start broker n
broker restart <n>            stop broker n and start it again
restart all                   stop all brokers and start them again
producer start|stop|restart   write 10 records per second to the topic dev
consumer start|stop|restart   read the topic dev from the beginning and check the order
quit                          stop all brokers and exit";

const TOP_LEVEL_COMMANDS: &[&str] = &["help", "status", "broker", "restart", "producer", "consumer", "quit"];
const BROKER_SUBCOMMANDS: &[&str] = &["list", "start", "stop", "kill", "restart"];
const TRAFFIC_SUBCOMMANDS: &[&str] = &["start", "stop", "restart"];

/// Parses one command line.
///
/// # Errors
/// Returns a message for the user, which suggests the closest valid command if there is one.
pub(super) fn parse(line: &str) -> Result<DevCommand, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["help" | "?"] => Ok(DevCommand::Help),
        ["status"] => Ok(DevCommand::Status),
        ["quit" | "exit" | "q"] => Ok(DevCommand::Quit),
        ["broker" | "brokers", "list"] | ["brokers"] => Ok(DevCommand::BrokerList),
        ["broker", verb @ ("start" | "stop" | "kill" | "restart"), id] => match id.parse() {
            Ok(id) => Ok(DevCommand::Broker(parse_action(verb), id)),
            Err(_) => Err(format!("invalid broker ID \"{id}\"; example: broker {verb} 2")),
        },
        ["broker", verb @ ("start" | "stop" | "kill" | "restart")] => {
            Err(format!("broker {verb} requires a broker ID; example: broker {verb} 2"))
        }
        ["restart", "all"] => Ok(DevCommand::RestartAll),
        ["producer", verb] if TRAFFIC_SUBCOMMANDS.contains(verb) => {
            Ok(DevCommand::Producer(parse_action(verb)))
        }
        ["consumer", verb] if TRAFFIC_SUBCOMMANDS.contains(verb) => {
            Ok(DevCommand::Consumer(parse_action(verb)))
        }
        ["producer" | "consumer", verb] => Err(unknown_command_error(verb, verb, TRAFFIC_SUBCOMMANDS)),
        ["broker", verb, ..] => {
            Err(unknown_command_error(&format!("broker {verb}"), verb, BROKER_SUBCOMMANDS))
        }
        ["broker" | "producer" | "consumer" | "restart"] => {
            Err(format!("incomplete command \"{line}\"; use help to list the commands", line = line.trim()))
        }
        [first, ..] => Err(unknown_command_error(line.trim(), first, TOP_LEVEL_COMMANDS)),
        [] => Err("no command given; use help to list the commands".to_owned()),
    }
}

fn parse_action(verb: &str) -> LifecycleAction {
    match verb {
        "start" => LifecycleAction::Start,
        "stop" => LifecycleAction::Stop,
        "kill" => LifecycleAction::Kill,
        _ => LifecycleAction::Restart,
    }
}

fn unknown_command_error(input: &str, word: &str, candidates: &[&str]) -> String {
    let nearest = candidates.iter().max_by(|a, b| strsim::jaro(a, word).total_cmp(&strsim::jaro(b, word)));
    match nearest.filter(|nearest| strsim::jaro(nearest, word) > 0.7) {
        Some(nearest) => {
            format!("unknown command \"{input}\"; did you mean \"{nearest}\"? Use help to list the commands")
        }
        None => format!("unknown command \"{input}\"; use help to list the commands"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_in_the_help_parses() {
        for line in HELP.lines() {
            let usage = line.get(..30).unwrap_or(line).trim();
            let input = usage.replace("<n>", "2").replace("start|stop|restart", "start");
            assert!(parse(&input).is_ok(), "{input}");
        }
    }

    #[test]
    fn documented_commands_parse() {
        assert_eq!(parse("broker stop 3"), Ok(DevCommand::Broker(LifecycleAction::Stop, 3)));
        assert_eq!(parse("restart all"), Ok(DevCommand::RestartAll));
        assert_eq!(parse("  producer   restart "), Ok(DevCommand::Producer(LifecycleAction::Restart)));
        assert_eq!(parse("consumer stop"), Ok(DevCommand::Consumer(LifecycleAction::Stop)));
    }

    #[test]
    fn invalid_command_gets_a_suggestion_or_hint() {
        assert!(parse("staus").unwrap_err().contains("\"status\""));
        assert!(parse("broker kil 2").unwrap_err().contains("\"kill\""));
        assert!(parse("broker stop two").unwrap_err().contains("invalid broker ID"));
        assert!(parse("broker stop").unwrap_err().contains("requires a broker ID"));
        assert!(parse("").unwrap_err().contains("help"));
        assert!(parse("restart").unwrap_err().contains("incomplete"));
    }
}
