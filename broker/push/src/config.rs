//! Configuration of webhook delivery.

use settings::kind::{Number, TextList};
use settings::{Range, section};

use super::allow::Allowed;

section! {
    /// Webhook delivery to HTTP endpoints.
    pub struct PushConfig = "push" {
        /// Networks and hosts outside the public internet that webhook endpoints may use: `10.1.0.0/16`,
        /// `127.0.0.1`, `hooks.internal`, or `*.internal` for all subdomains. Unless they are listed here,
        /// the broker sends nothing to private, loopback or link-local addresses, because it may be able to
        /// reach hosts that its users must not (SSRF protection). Use the same value on all brokers.
        pub allow: Vec<String> as TextList [Range::Any] = Vec::new();
        /// Maximum number of concurrent webhook requests from this broker, across all subscriptions; 0 means
        /// unlimited. Set it if a small machine or a proxy can only handle a limited number.
        pub max_in_flight: u32 as Number [Range::Any] = 0;
    }
}

impl PushConfig {
    /// Returns each invalid entry of `allow` with an error message that is meant to follow the entry.
    pub fn problems(&self) -> Vec<(&str, String)> {
        let wrong = |entry: &String| entry.trim().parse::<Allowed>().err().map(|error| error.to_string());
        self.allow.iter().filter_map(|entry| Some((entry.as_str(), wrong(entry)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_name_nothing_are_told() {
        let allow = ["10.0.0.0/8", "10.0.0.0/99", "a b"].map(String::from).to_vec();
        let config = PushConfig { allow, ..PushConfig::default() };
        let wrong: Vec<_> = config.problems().into_iter().map(|(entry, _)| entry).collect();
        assert_eq!(wrong, ["10.0.0.0/99", "a b"]);
    }
}
