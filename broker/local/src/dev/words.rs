//! Parses the commands of `altair dev`, which are typed at its prompt or given as one-shot commands.

/// A lifecycle action on a broker, the sample producer or the sample consumer. `Kill` applies only to
/// brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Start,
    Stop,
    Kill,
    Restart,
}

/// A parsed `altair dev` command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Word {
    Help,
    Status,
    BrokerList,
    Broker(Action, u32),
    RestartAll,
    Producer(Action),
    Consumer(Action),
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

const TOP: &[&str] = &["help", "status", "broker", "restart", "producer", "consumer", "quit"];
const BROKER: &[&str] = &["list", "start", "stop", "kill", "restart"];
const ACTION: &[&str] = &["start", "stop", "restart"];

/// Parses one command line.
///
/// # Errors
/// Returns a message for the user, which suggests the closest valid command if there is one.
pub(super) fn parse(line: &str) -> Result<Word, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["help" | "?"] => Ok(Word::Help),
        ["status"] => Ok(Word::Status),
        ["quit" | "exit" | "q"] => Ok(Word::Quit),
        ["broker" | "brokers", "list"] | ["brokers"] => Ok(Word::BrokerList),
        ["broker", verb @ ("start" | "stop" | "kill" | "restart"), id] => match id.parse() {
            Ok(id) => Ok(Word::Broker(action(verb), id)),
            Err(_) => Err(format!("invalid broker ID \"{id}\"; example: broker {verb} 2")),
        },
        ["broker", verb @ ("start" | "stop" | "kill" | "restart")] => {
            Err(format!("broker {verb} requires a broker ID; example: broker {verb} 2"))
        }
        ["restart", "all"] => Ok(Word::RestartAll),
        ["producer", verb] if ACTION.contains(verb) => Ok(Word::Producer(action(verb))),
        ["consumer", verb] if ACTION.contains(verb) => Ok(Word::Consumer(action(verb))),
        ["producer" | "consumer", verb] => Err(unknown(verb, verb, ACTION)),
        ["broker", verb, ..] => Err(unknown(&format!("broker {verb}"), verb, BROKER)),
        ["broker" | "producer" | "consumer" | "restart"] => {
            Err(format!("incomplete command \"{line}\"; use help to list the commands", line = line.trim()))
        }
        [first, ..] => Err(unknown(line.trim(), first, TOP)),
        [] => Err("no command given; use help to list the commands".to_owned()),
    }
}

fn action(verb: &str) -> Action {
    match verb {
        "start" => Action::Start,
        "stop" => Action::Stop,
        "kill" => Action::Kill,
        _ => Action::Restart,
    }
}

fn unknown(said: &str, word: &str, known: &[&str]) -> String {
    let nearest = known.iter().max_by(|a, b| strsim::jaro(a, word).total_cmp(&strsim::jaro(b, word)));
    match nearest.filter(|nearest| strsim::jaro(nearest, word) > 0.7) {
        Some(nearest) => {
            format!("unknown command \"{said}\"; did you mean \"{nearest}\"? Use help to list the commands")
        }
        None => format!("unknown command \"{said}\"; use help to list the commands"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_of_the_help_is_understood() {
        for line in HELP.lines() {
            let word = line.get(..30).unwrap_or(line).trim();
            let said = word.replace("<n>", "2").replace("start|stop|restart", "start");
            assert!(parse(&said).is_ok(), "{said}");
        }
    }

    #[test]
    fn the_documents_own_commands_are_understood() {
        assert_eq!(parse("broker stop 3"), Ok(Word::Broker(Action::Stop, 3)));
        assert_eq!(parse("restart all"), Ok(Word::RestartAll));
        assert_eq!(parse("  producer   restart "), Ok(Word::Producer(Action::Restart)));
        assert_eq!(parse("consumer stop"), Ok(Word::Consumer(Action::Stop)));
    }

    #[test]
    fn a_mistyped_word_gets_the_nearest_right_one() {
        assert!(parse("staus").unwrap_err().contains("\"status\""));
        assert!(parse("broker kil 2").unwrap_err().contains("\"kill\""));
        assert!(parse("broker stop two").unwrap_err().contains("invalid broker ID"));
        assert!(parse("broker stop").unwrap_err().contains("requires a broker ID"));
        assert!(parse("").unwrap_err().contains("help"));
        assert!(parse("restart").unwrap_err().contains("incomplete"));
    }
}
