//! Configuration of webhook delivery.

use settings::setting_types::{StringListSetting, U32Setting};
use settings::{AllowedRange, section};

use super::allow_list::AllowEntry;

section! {
    /// Webhook delivery to HTTP endpoints.
    pub struct PushConfig = "push" {
        /// Private networks and hosts that the broker may send webhook requests to: `10.1.0.0/16`,
        /// `127.0.0.1`, `hooks.internal`, or `*.internal` for all subdomains. Unless they are listed here,
        /// the broker sends nothing to private, loopback or link-local addresses, because it may be able to
        /// reach hosts that its users must not (SSRF protection). Use the same value on all brokers.
        pub allow: Vec<String> as StringListSetting [AllowedRange::Any] = Vec::new();
        /// Maximum number of concurrent webhook requests from this broker, across all subscriptions; 0 means
        /// a tenth of the open file limit. Set it if a small machine or a proxy can only handle a limited number.
        pub max_in_flight: u32 as U32Setting [AllowedRange::Any] = 0;
    }
}

impl PushConfig {
    /// Returns each invalid entry of `allow` with an error message that is meant to follow the entry.
    pub fn problems(&self) -> Vec<(&str, String)> {
        let parse_error =
            |entry: &String| entry.trim().parse::<AllowEntry>().err().map(|error| error.to_string());
        self.allow.iter().filter_map(|entry| Some((entry.as_str(), parse_error(entry)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_allow_entries_are_reported() {
        let allow = ["10.0.0.0/8", "10.0.0.0/99", "a b"].map(String::from).to_vec();
        let config = PushConfig { allow, ..PushConfig::default() };
        let invalid: Vec<_> = config.problems().into_iter().map(|(entry, _)| entry).collect();
        assert_eq!(invalid, ["10.0.0.0/99", "a b"]);
    }
}
